"""Convert DuckDB's errors to `AccelError`, removing internal details from their messages."""

from __future__ import annotations

import re
from typing import Final

import duckdb
import pyarrow as pa

from accel_dask.errors import (
    AccelError,
    ExecutorUnavailable,
    InvalidQuery,
    MemoryLimit,
    QueryCancelled,
    ReadOnly,
    UnsupportedQuery,
)
from accel_dask.model.tenant import MIB, Quota

MAX_TEXT: Final = 400

# An open result raises its errors as Arrow exceptions. The exception class therefore does not show
# the kind of error, so the kind is parsed from the message.
_KIND = re.compile(r"^\s*([A-Za-z][A-Za-z -]*?) Error: (.*)", re.DOTALL)
_INVALID: Final = frozenset(
    {
        "binder", "parser", "syntax", "catalog", "conversion", "invalid input", "out of range",
        "mismatch type", "expression", "constraint", "decimal", "divide by zero", "invalid type",
        "parameter not resolved", "parameter not allowed", "type", "unknown type", "sequence",
    }
)  # fmt: skip
_UNSUPPORTED: Final = frozenset(
    {
        "permission", "not implemented", "missing extension", "autoload", "http", "network",
        "internal", "dependency", "settings", "invalid configuration", "transactioncontext",
        "executor", "planner", "optimizer", "scheduler",
    }
)  # fmt: skip
_OVERFLOWS: Final = {
    "HUGEINT|SUM of DECIMAL|aggregate state": "A sum or average exceeds the 38-digit limit of "
    "DECIMAL. Use DOUBLE instead: sum(price::DOUBLE) in SQL, or price.astype(float).sum() in a "
    "notebook.",
    r"of DECIMAL\(38\)": "A result exceeds the 38-digit limit of DECIMAL. Cast one of the "
    "operands to DOUBLE, or to a DECIMAL with a smaller scale.",
    r"of DECIMAL\(": "A result has more digits than its DECIMAL type allows. Cast one of "
    "the operands to a DECIMAL with 38 digits, or to DOUBLE.",
    r"of U?INT\d+\b": "A result is out of range for its integer type. Cast one of the "
    "operands to DECIMAL(38, 0) or DOUBLE.",
}
"""Maps patterns in DuckDB's overflow errors to messages that suggest a remedy."""
_DAMAGE: Final = frozenset({"io", "serialization", "fatal", "connection"})

_SHARD = re.compile(r'"?\bs_[0-9a-f]{8,64}\b"?(\s*\.\s*"?main\b"?)?(\s*\.\s*"?\w+"?)?')
_PATH = re.compile(
    r"(?<![\w)])(?:file://)?(?:\.{0,2}/)+[\w.@+~%-]+(?:/[\w.@+~%-]*)*|\b[\w.-]+\.duckdb\b[.\w]*"
)
_COLUMN_PREFIX = re.compile(r"\baccel_c\d+:")
"""Matches the prefix that the planner adds to columns fetched from other executors."""
_PART_COLUMN = re.compile(r'"?\baccel_[ckop]\d+(?:_\d+)?\b"?')
"""Matches generated column names. The planner uses such names in the partial results that executors
send to each other.
"""
_READ_ONLY = re.compile(r"read-only mode")


def clean_text(text: str) -> str:
    """Shorten a DuckDB error message, and remove generated SQL, shard names and paths from it."""
    text = re.split(r"\n\s*\n?LINE \d+:", text, maxsplit=1)[0]
    text = re.split(r"\n\s*Stack Trace:", text, maxsplit=1)[0]
    text = _PATH.sub("<...>", _SHARD.sub("the table", text))
    text = _PART_COLUMN.sub("<...>", _COLUMN_PREFIX.sub("", text))
    text = " ".join(text.split())
    return text if len(text) <= MAX_TEXT else text[: MAX_TEXT - 3] + "..."


def kind_of(error: BaseException) -> tuple[str, str]:
    """Split a DuckDB error message into a category and the remaining text.

    The category is in lowercase, such as "binder".
    """
    text = str(error)
    if isinstance(error, UnicodeDecodeError):  # DuckDB's message quotes part of a character.
        text = error.object.decode(errors="replace")
    match = _KIND.match(text)
    return (match[1].lower(), match[2]) if match else ("", text)


def may_be_broken(error: BaseException) -> bool:
    """Return whether DuckDB needs a health check after `error`."""
    return kind_of(error)[0] in {"internal", "fatal"}


def is_duckdb_error(error: BaseException) -> bool:
    """Return whether DuckDB or Arrow raised `error`. Any other unexpected exception is a bug."""
    if isinstance(error, UnicodeDecodeError):
        return bool(kind_of(error)[0])
    return isinstance(error, duckdb.Error | pa.ArrowException | OSError | MemoryError)


def translate(error: BaseException, tenant: str, quota: Quota) -> AccelError:
    """Return the `AccelError` that corresponds to a DuckDB or Arrow error."""
    kind, text = kind_of(error)
    if kind == "out of memory" or isinstance(error, MemoryError) or "bad_alloc" in text:
        return memory_limit(tenant, quota)
    if kind == "interrupt":
        return QueryCancelled(f"The query of tenant {tenant} was interrupted.")
    if _READ_ONLY.search(text):
        return ReadOnly(
            "The statement would modify data, but only read-only queries are supported."
        )
    if kind == "out of range" and text.startswith("Overflow in "):
        for pattern, message in _OVERFLOWS.items():
            if re.search(pattern, text):
                return InvalidQuery(message)
    if kind in _INVALID:
        return InvalidQuery(clean_text(text))
    if kind in _UNSUPPORTED:
        return UnsupportedQuery(
            "DuckDB cannot run this query in an executor"
            + (f": {clean_text(text)}" if kind == "not implemented" else f" ({kind} error).")
        )
    if kind in _DAMAGE:
        return ExecutorUnavailable(f"The executor of tenant {tenant} could not read its data.")
    return InvalidQuery(clean_text(text) or f"DuckDB rejected the query ({type(error).__name__}).")


def memory_limit(tenant: str, quota: Quota) -> MemoryLimit:
    return MemoryLimit(
        f"The query exceeded the memory limit of {quota.executor_memory_bytes // MIB} MiB in "
        f"tenant {tenant}'s executor. Make the query more selective, or raise "
        "executor_memory_bytes."
    )
