"""Maps errors to SQLSTATE codes.

Drivers use the code to decide which exception to raise and whether to retry.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from accel_dask import errors


class State(StrEnum):
    """SQLSTATE codes that must be specified explicitly when an error is raised.

    These codes cannot be derived from the exception class. The members have the same names as
    PostgreSQL's conditions.
    """

    PROTOCOL_VIOLATION = "08P01"
    INVALID_PARAMETER_VALUE = "22023"
    CHARACTER_NOT_IN_REPERTOIRE = "22021"
    INVALID_TEXT_REPRESENTATION = "22P02"
    INVALID_BINARY_REPRESENTATION = "22P03"
    NO_ACTIVE_SQL_TRANSACTION = "25P01"
    IN_FAILED_SQL_TRANSACTION = "25P02"
    INVALID_SQL_STATEMENT_NAME = "26000"
    INVALID_AUTHORIZATION_SPECIFICATION = "28000"
    INVALID_CURSOR_NAME = "34000"
    INVALID_SAVEPOINT_SPECIFICATION = "3B001"
    INVALID_CATALOG_NAME = "3D000"
    SYNTAX_ERROR = "42601"
    DUPLICATE_COLUMN = "42701"
    AMBIGUOUS_COLUMN = "42702"
    UNDEFINED_COLUMN = "42703"
    UNDEFINED_OBJECT = "42704"
    DUPLICATE_ALIAS = "42712"
    DATATYPE_MISMATCH = "42804"
    UNDEFINED_FUNCTION = "42883"
    UNDEFINED_PARAMETER = "42P02"
    DUPLICATE_CURSOR = "42P03"
    DUPLICATE_PREPARED_STATEMENT = "42P05"
    AMBIGUOUS_PARAMETER = "42P08"
    INVALID_RECURSION = "42P19"

    def error(self, message: str) -> errors.InvalidQuery:
        """Return an error that is reported with this SQLSTATE."""
        error = errors.InvalidQuery(message)
        error.add_note(self)
        return error


_BY_CLASS: Final[dict[type, str]] = {
    errors.Unauthenticated: "28P01",
    errors.PermissionDenied: "42501",
    errors.UnknownTable: "42P01",
    errors.UnsupportedQuery: "0A000",
    errors.NotPortable: "0A000",
    errors.ReadOnly: "25006",
    errors.DeadlineExceeded: "57014",
    errors.QueryCancelled: "57014",
    errors.MemoryLimit: "53200",
    errors.LimitExceeded: "54000",
    errors.QueryError: "42000",
    errors.AdmissionError: "53000",
    errors.EpochRetired: "40001",
    errors.StaleEpoch: "40001",
    errors.NotResident: "55000",
    errors.GatewayShuttingDown: "57P01",
    errors.RoutingError: "58000",
    errors.FallbackError: "58000",
    errors.StoreError: "57P03",
}
_BY_DUCKDB_MESSAGE: Final = {
    "by zero": "22012",
    "out of range": "22003",
    "group by clause": "42803",
    "could not convert": "22P02",
    "cannot contain aggregates": "42803",
    "more than one row": "21000",
}


def sqlstate_of(error: errors.AccelError) -> str:
    """Return the five-character SQLSTATE of `error`, or `XX000` for an internal error."""
    for note in getattr(error, "__notes__", ()):
        if isinstance(note, State):
            return note
    if isinstance(error, errors.InvalidQuery):
        for words, state in _BY_DUCKDB_MESSAGE.items():
            if words in str(error).lower():
                return state
    return next((_BY_CLASS[kind] for kind in type(error).__mro__ if kind in _BY_CLASS), "XX000")


def not_supported(what: str, instead: str = "") -> errors.UnsupportedQuery:
    """Return the error for an unsupported PostgreSQL feature.

    `what` names the feature, such as "SIMILAR TO". `instead` tells the user what to do. It is a
    sentence without a final period.
    """
    remedy = instead or "rewrite the statement without it"
    return errors.UnsupportedQuery(
        f"The PostgreSQL dialect does not support {what}. {remedy[0].upper()}{remedy[1:]}."
    )
