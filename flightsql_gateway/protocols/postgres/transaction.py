"""A session's transaction state, including the settings that a rollback restores."""

from __future__ import annotations

from typing import Final, NamedTuple

from accel_dask.errors import LimitExceeded
from accel_dask.sql.frontends.postgres.settings import Settings, setting, with_setting
from accel_dask.sql.frontends.postgres.sqlstate import State
from accel_dask.sql.frontends.postgres.syntax.tree import Set, Statement, TransactionControl
from flightsql_gateway.protocols.sessions.session import Session

_MAX_SAVEPOINTS: Final = 256


class _Mark(NamedTuple):
    """A point to which a transaction can roll back.

    This is a savepoint if it has a name, and otherwise the start of the transaction.
    """

    name: str
    settings: Settings
    committed: Settings


class TransactionState:
    """Tracks a session's transaction and settings.

    Methods raise InvalidQuery if a command is not allowed in the current state.
    """

    def __init__(self, session: Session, settings: Settings) -> None:
        self.settings = settings
        self.has_failed = False
        self._session = session
        self._at_login = settings
        self._committed = settings
        """The settings that remain after COMMIT. Values from SET LOCAL are not included."""
        self._marks: list[_Mark] = []

    @property
    def is_open(self) -> bool:
        return bool(self._marks)

    @property
    def status(self) -> bytes:
        """The transaction status indicator for ReadyForQuery."""
        return b"E" if self.has_failed else b"T" if self.is_open else b"I"

    def check(self, statement: Statement | None) -> None:
        """In a failed transaction, reject every statement that does not end the transaction."""
        ends = isinstance(statement, TransactionControl) and statement.tag in ("COMMIT", "ROLLBACK")
        if self.has_failed and not ends:
            raise State.IN_FAILED_SQL_TRANSACTION.error(
                "current transaction is aborted, commands ignored until end of transaction block"
            )

    def require(self, command: str) -> None:
        if not self.is_open:
            raise State.NO_ACTIVE_SQL_TRANSACTION.error(
                f"{command} can only be used in transaction blocks"
            )

    def before_reading(self) -> None:
        """Prepare the open transaction for a query. Call this before each query.

        All queries in the transaction then read the same epochs. This method has no effect at the
        isolation levels READ COMMITTED and READ UNCOMMITTED.
        """
        if self.is_open and not self.settings["transaction_isolation"].startswith("read"):
            self._session.begin()

    def set(self, command: Set) -> None:
        name, value = command.setting, command.value
        if name == "all" and value is None:
            self.settings = self._committed = self._at_login
        elif name:
            value = setting(self._at_login, name) if value is None else value
            changed = with_setting(self.settings, name, value)
            if not command.is_local:
                self._committed = with_setting(self._committed, name, value)
            self.settings = changed
        if not self.is_open:
            self._reset_settings(self._committed)

    def control(self, command: TransactionControl) -> str:
        """Execute a transaction control statement and return its command tag."""
        if command.savepoint:
            self._savepoint(command.tag, command.savepoint)
        elif command.tag in ("COMMIT", "ROLLBACK"):
            return self._end("ROLLBACK" if self.has_failed else command.tag)
        elif not self.is_open:
            self._marks.append(_Mark("", self.settings, self._committed))
            level = command.isolation or self.settings["default_transaction_isolation"]
            self.settings = with_setting(self.settings, "transaction_isolation", level)
        return command.tag

    def _end(self, tag: str) -> str:
        self._reset_settings(
            self._marks[0].committed if self._marks and tag == "ROLLBACK" else self._committed
        )
        self._marks.clear()
        self.has_failed = False
        self._session.end()
        return tag

    def _reset_settings(self, settings: Settings) -> None:
        level = settings["default_transaction_isolation"]
        self.settings = self._committed = with_setting(settings, "transaction_isolation", level)

    def _savepoint(self, tag: str, name: str) -> None:
        self.require("SAVEPOINT")
        name = name[:63]  # PostgreSQL truncates identifiers to this length.
        if tag == "SAVEPOINT":
            if len(self._marks) > _MAX_SAVEPOINTS:
                raise LimitExceeded(
                    f"A transaction is limited to {_MAX_SAVEPOINTS} savepoints. Release unused "
                    "savepoints."
                )
            self._marks.append(_Mark(name, self.settings, self._committed))
            return
        index = max(
            (index for index, mark in enumerate(self._marks) if mark.name == name), default=0
        )
        if not index:
            raise State.INVALID_SAVEPOINT_SPECIFICATION.error(f'savepoint "{name}" does not exist')
        if tag == "ROLLBACK":
            _, self.settings, self._committed = self._marks[index]
            self.has_failed = False
            index += 1
        del self._marks[index:]
