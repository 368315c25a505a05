"""The error hierarchy. Every part of accel-dask raises only these errors.

AccelError
├─ ConfigError              MissingPart · AccessRefused · VersionMismatch · InvalidFiles ·
│                           ConcurrentChange · BackupInvalid
├─ StoreError               StoreUnavailable · OutcomeUnknown · CommitConflict ·
│                           WatchCompacted · LeaseLost · StoreMismatch · WaitTimedOut ·
│                           RestoreUnfinished
├─ InvariantViolated        IllegalTransition
├─ MalformedData
├─ LoadError                SourceUnavailable · SnapshotGone · NotAcceleratable ·
│                           SchemaUnsupported · ValidationFailed · ShardDamaged ·
│                           SchemaIncompatible · LoaderCrashed · SnapshotRejected ·
│                           ShardStoreUnavailable · NoUsableCopy
├─ AdmissionError           QuotaExceeded · DiskFull · ResourceExhausted
├─ AuthError                Unauthenticated · PermissionDenied · ProviderUnavailable
├─ QueryError               UnknownTable · UnsupportedQuery · ReadOnly
│  ├─ InvalidQuery          InvalidRequest
│  └─ LimitExceeded         RowLimit · ByteLimit · ScanLimit · CpuLimit · MemoryLimit ·
│                           DeadlineExceeded · GatherLimit · TextLimit
├─ RoutingError             NotResident · StaleEpoch · EpochRetired ·
│  │                        ExecutorUnavailable · GatewayShuttingDown
│  └─ ColdReadFailed        ColdStoreUnavailable
├─ FallbackError            NotPortable · EngineUnavailable · EngineFailed ·
│                           EngineDisagrees
├─ QueryCancelled
└─ ClientError              UnsupportedOperation · OrderRequired · AlignmentError ·
                            UnknownColumn · UnknownLabel · ResultTooLarge ·
                            SchemaChanged · FallbackForbidden

Three attributes guide the caller. `retryable` means that the same request may succeed if it is sent
again, `falls_back` means that a fallback engine may run it, and `advice` describes the remedy.
`code` is the stable, machine-readable name that clients see.
"""

from __future__ import annotations

import logging
import os
import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, ClassVar, Final, Self

VIOLATIONS_VARIABLE: Final = "ACCEL_VIOLATIONS_FILE"
"""The environment variable that names a file to which each violated invariant is appended.

The tests set it in order to notice bugs in the child processes of a cluster.
"""

_RETRY_AFTER: Final = re.compile(r"retry after (\d+) ms")
_SIGNED_QUERY: Final = re.compile(
    r"(?:\?[\w%&=+./:;~*-]*?)?\b(?:x-amz-[\w-]+=|x-goog-[\w-]+=|signature=|sig=)[\w%&=+./:;~*-]+",
    re.IGNORECASE,
)
"""Matches the query string of a signed S3, Google or Azure URL, even if the URL is truncated."""


def without_signatures(text: str) -> str:
    """Remove the query string from each signed URL in `text`.

    The query string contains the signature, so anyone who reads it could access the file.
    """
    return _SIGNED_QUERY.sub("?...", text)


class _Violations:
    """The invariants that were violated in this process or in its executors."""

    count = 0
    forward: Callable[[str], None] | None = None
    """A function that also receives each message. An executor uses it to inform its host."""

    def report(self, message: str) -> None:
        """Log a violated invariant as an error, and count it."""
        self.count += 1
        logging.getLogger(__name__).error("INVARIANT_VIOLATED: %s", message, stack_info=True)
        if self.forward is not None:
            self.forward(message)
        if path := os.environ.get(VIOLATIONS_VARIABLE):
            with suppress(OSError), Path(path).open("a", encoding="utf-8") as file:
                file.write(f"process {os.getpid()}: {' '.join(message.split())}\n")


VIOLATIONS: Final = _Violations()


class AccelError(Exception):
    """Base class of all errors that accel-dask raises deliberately."""

    retryable: ClassVar[bool] = False
    falls_back: ClassVar[bool] = False
    quotes_query: ClassVar[bool] = False
    """Whether the message might quote the query. A query can contain values supplied by users."""
    advice: ClassVar[str] = "Follow the instructions in the error message."
    """The remedy for errors of this class, as shown in the error reference."""
    code: ClassVar[str] = "ACCEL_ERROR"
    query_id: str = ""
    """The ID of the failed query.

    It is empty until the gateway has added the error to its record of the query (the receipt).
    """
    is_public: bool = False
    """Whether the message is known not to depend on any data that is hidden from the user."""

    def __init__(self, *args: object, **kwargs: Any) -> None:
        redacted = (without_signatures(part) if isinstance(part, str) else part for part in args)
        super().__init__(*redacted, **kwargs)

    def public(self) -> Self:
        """Set `is_public`, and return this error."""
        self.is_public = True
        return self

    def for_logs(self) -> str:
        """Describe the error and its cause for a log, omitting any text supplied by users."""
        cause = self.__cause__
        if self.quotes_query:
            return f"{self.code} ({type(cause or self).__name__})"
        because = f" ({cause!r:.500})" if cause else ""
        return f"{self.code}: {self}{without_signatures(because)}"

    def _render_traceback_(self) -> list[str]:
        """Return a short traceback for IPython, with only the user's frames and the message."""
        import sysconfig
        import traceback

        libraries = (str(Path(__file__).parent), sysconfig.get_path("stdlib"))
        user_frames = []
        for frame in traceback.extract_tb(self.__traceback__):
            is_installed = "-packages" in frame.filename
            if not is_installed and not frame.filename.startswith(libraries):
                is_cell = "ipykernel" in frame.filename or frame.filename.startswith("<ipython")
                place = "cell" if is_cell else Path(frame.filename).name
                user_frames.append(f"{place}, line {frame.lineno}: {frame.line}")
        return [*user_frames, f"{type(self).__name__}: {self}"]

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        cls.code = re.sub(r"(?<!^)(?=[A-Z])", "_", cls.__name__).upper()


class ConfigError(AccelError):
    """A setting is missing, is malformed or conflicts with another setting."""

    advice = "Correct the setting, option or argument named in the message."


class MissingPart(ConfigError, ImportError):
    """A required package is not installed. The message gives the command to install it."""


def install_advice(requirement: str) -> str:
    """Return a sentence that explains how to install a requirement, such as `accel-dask[delta]`.

    accel-dask is not on PyPI, so its extras must be installed from a clone or from its wheel.
    """
    if (extras := requirement.removeprefix("accel-dask")).startswith("["):
        return (
            f'Run pip install ".{extras}" in a clone of the repository, or '
            f'pip install "PATH_TO_WHEEL{extras}".'
        )
    return f'Run: pip install "{requirement}"'


class AccessRefused(ConfigError):
    """A source rejected the credentials, or no credentials are configured for it."""

    advice = (
        "Give valid credentials to the process that reads the source. `accel-dask source test` "
        "shows which credentials each machine uses."
    )


class VersionMismatch(ConfigError):
    """Two processes in the cluster run incompatible versions of accel-dask."""

    advice = (
        "Run `accel-dask status` to see each process's version. Upgrade the whole cluster one "
        "protocol version at a time."
    )


class InvalidFiles(ConfigError):
    """The YAML files that declare tenants, users and datasets contain errors."""

    advice = "Correct each line that the message lists. The cluster was not changed."


class ConcurrentChange(ConfigError):
    """`accel-dask apply` stopped because another command had changed the same tenant."""

    advice = "Review the differences with `accel-dask diff`, and apply the files again."


class BackupInvalid(ConfigError):
    """A backup file is truncated, altered or of an unsupported version."""

    advice = "Restore another copy of the file, or an earlier backup."


class StoreError(AccelError):
    """A metastore operation failed."""

    advice = (
        "Check the logs of the scheduler and of etcd. If the error recurs, report it and "
        "include the logs."
    )


class StoreUnavailable(StoreError):
    """No member of the metastore responded in time. Nothing was changed."""

    advice = (
        "Check that etcd is running and that `[store] endpoints` is correct. Queries continue "
        "to work during the outage."
    )
    retryable = True


class RestoreUnfinished(StoreUnavailable):
    """A backup is being restored, or its restore was interrupted."""

    advice = "Wait for `accel-dask restore` to finish. If it was interrupted, run it again."


class OutcomeUnknown(StoreError):
    """A write was sent to the metastore, but the response was lost. The write may or may not have
    been applied.
    """

    advice = "Check whether the change was applied, and repeat it if it was not."


class CommitConflict(StoreError):
    """A precondition of a metastore transaction failed. Nothing was changed."""

    advice = "Another process changed the same record concurrently. Review the change and retry."
    retryable = True


class WatchCompacted(StoreError):
    """The requested revision is no longer available, because etcd has compacted its history."""

    advice = "No action is needed. The process reads the current records again automatically."
    retryable = True

    def __init__(self, message: str, compact_revision: int = 0) -> None:
        super().__init__(message)
        self.compact_revision = compact_revision


class LeaseLost(StoreError):
    """A lease expired or was revoked. Another process may have replaced the lease's owner."""

    advice = (
        "No action is needed if this happens once, because the process registers again. If it "
        "recurs, check the load on the machine and the health of etcd."
    )


class StoreMismatch(StoreError):
    """The metastore belongs to a different cluster, or was rolled back to an earlier state."""

    advice = (
        "Check `[store] endpoints` and `prefix`. After restoring an etcd backup, restart the "
        "process."
    )


class WaitTimedOut(StoreError):
    """The cluster did not reach the expected state within the timeout."""

    advice = (
        "The operation continues in the background. `accel-dask status` shows what it is "
        "waiting for."
    )


class InvariantViolated(AccelError):
    """An internal check failed. This is always a bug, never a user error."""

    advice = "This is a bug. Report it and include the log."

    def __init__(self, *args: object) -> None:
        super().__init__(*args)
        # Report it here, so that no handler of ordinary failures can hide it.
        VIOLATIONS.report(str(self))


class IllegalTransition(InvariantViolated):
    """An attempt was made to move a record to a state that cannot follow its current state."""


class MalformedData(AccelError):
    """A stored record, a file or a message from another process cannot be decoded."""

    advice = (
        "Check that all processes run compatible versions, and that no other program writes to "
        "the metastore or to the cluster's directories."
    )


class LoadError(AccelError):
    """A snapshot could not be loaded."""

    advice = (
        "Correct the problem described in the message, then publish again. The previous epoch "
        "keeps serving."
    )


class SourceUnavailable(LoadError):
    """The source did not respond. The failure may be temporary."""

    advice = "Check the catalog's address and that the files are accessible, then publish again."
    retryable = True


class SnapshotRejected(LoadError):
    """The snapshot failed one of the dataset's checks, so it is not served."""

    advice = (
        "Correct the data at the source and publish again, or accept the snapshot with "
        "`accel-dask publish --force`. The previous epoch keeps serving."
    )


class SnapshotGone(LoadError):
    """The snapshot, or one of its files, no longer exists at the source."""

    advice = (
        "Publish the newest snapshot. Configure the source to retain snapshots for longer than "
        "a load takes."
    )


class NotAcceleratable(LoadError):
    """The snapshot uses a feature that accel-dask cannot read correctly, so it was rejected."""

    advice = "Rewrite the table as described in the message, or exclude the column with `columns`."


class SchemaUnsupported(LoadError):
    """A column has an unsupported type, or a declared column does not exist."""

    advice = "Exclude the column with `columns`, or convert it to a type named in the message."


class SchemaIncompatible(LoadError):
    """The snapshot changes the columns in a way that breaks a view, row policy, mask or grant."""

    advice = (
        "Change the views and grants named in the message, or restore the columns at the source. "
        "Then publish again."
    )


class ValidationFailed(LoadError):
    """A source file cannot be read, or the loaded rows do not match the file's metadata."""

    advice = "Rewrite the files named in the message, then publish again."


class ShardDamaged(LoadError):
    """A shard file does not match its manifest."""

    advice = (
        "No action is needed, because the shard is reloaded automatically. If the error "
        "recurs, check the host's memory."
    )
    retryable = True


class ShardStoreUnavailable(LoadError):
    """The shard store cannot be read or written. Hosts load from peers or the source instead."""

    advice = (
        "Check that `[shard_store] store_dir` has free space, and that all masters and hosts can "
        "write to it."
    )
    retryable = True


class NoUsableCopy(LoadError):
    """Neither the shard store nor another host has an intact copy of a shard."""

    advice = "Make the shard store or the dataset's source available. The load is retried."
    retryable = True


class LoaderCrashed(LoadError):
    """The loader process exited without a result."""

    advice = (
        "The load is retried automatically. If the error recurs, raise `[host] "
        "loader_memory_bytes`."
    )
    retryable = True


class AdmissionError(AccelError):
    """The request would exceed the tenant's quota."""

    advice = "Raise the quota named in the message."


class QuotaExceeded(AdmissionError):
    """The data needs more memory than the tenant's or the host's budget allows."""

    advice = (
        "Raise the quota named in the message, load fewer columns or rows, or allow cold shards."
    )


class DiskFull(QuotaExceeded):
    """A host's shard directory or spill directory is full or read-only."""

    advice = (
        "Free space in the directory that the message names, or add a host, then publish again."
    )


NO_ROOM_CODES: Final = frozenset({QuotaExceeded.code, DiskFull.code})
"""The codes of the errors with which a load fails if its file does not fit."""


class ResourceExhausted(AdmissionError):
    """The tenant or the cluster is overloaded, for example by too many concurrent queries."""

    advice = "Retry after the delay given in the message. If the error recurs, raise `concurrency`."
    retryable = True
    falls_back = True

    @property
    def retry_after_ms(self) -> int:
        """The retry delay given in the message, or 0 if there is none."""
        match = _RETRY_AFTER.search(str(self))
        return int(match[1]) if match else 0


class AuthError(AccelError):
    """The client could not be authenticated, or lacks a permission."""

    advice = "Check the user name and the token."


class Unauthenticated(AuthError):
    """The token is missing, invalid or expired."""

    advice = (
        "Check the user name and the token. An operator can issue a new token with `accel-dask "
        "user rotate-token`."
    )


class PermissionDenied(AuthError):
    """The user's roles do not allow the request.

    Reading a table or column without a grant does not cause this error. The table or column is
    reported as unknown instead.
    """

    advice = "Ask an operator for a role that allows the request."


class ProviderUnavailable(AuthError):
    """An identity provider could not be reached, or sent an invalid response."""

    advice = "Check the issuer URL, and retry when the provider is available."
    retryable = True


class QueryError(AccelError):
    """The query cannot be run as written."""

    advice = "Change the query as described in the message."
    quotes_query = True
    span: tuple[int, int] | None = None
    """The start and end offsets of the error's cause in `parsed_text`, if they are known."""
    parsed_text: str = ""
    """The text that the parser rejected. It can differ from the text that the client sent."""
    position: tuple[int, int, int] | None = None
    """The line, column and length of the error's cause in the text that the client sent."""

    def at(self, start: int, end: int) -> Self:
        """Set `span`, and return this error."""
        self.span = start, end
        return self


class InvalidQuery(QueryError):
    """The statement is not valid SQL, or its names or types cannot be resolved."""

    advice = "Correct the SQL at the position given in the message."


class InvalidRequest(InvalidQuery):
    """An HTTP request has an unknown route, an invalid header or an invalid body."""

    advice = "Correct the request. The gateway describes its API at `/openapi.json`."

    def __init__(self, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.status = status


class UnknownTable(QueryError):
    """The tenant has no dataset with the requested name. A query for another tenant's dataset also
    gets this error.
    """

    advice = (
        "List the datasets with `accel-dask dataset list`. A new dataset must be published "
        "before it can be queried."
    )
    parts: tuple[str, ...] = ()
    """The table's name as the query spells it, including any catalog and schema."""


class UnsupportedQuery(QueryError):
    """The query uses a statement, construct or function that is not supported."""

    advice = (
        "Rewrite the query as described in the message. The SQL reference lists what is supported."
    )


class ReadOnly(QueryError):
    """The statement would modify data, but accel-dask is read-only."""

    advice = "Change the data at its source, then publish the dataset."


class LimitExceeded(QueryError):
    """The query exceeded a limit of the request or of the tenant."""

    advice = "Request less data, or ask an operator to raise the limit named in the message."
    falls_back = True
    quotes_query = False


class TextLimit(LimitExceeded):
    """The SQL text is too long or too deeply nested, or a list in it is too long."""

    advice = "Send a shorter query. For example, join with a dataset instead of using a long list."
    falls_back = False


class RowLimit(LimitExceeded):
    """The result exceeds the tenant's row limit."""

    advice = "Aggregate the rows or add a LIMIT clause. An operator can raise `max_result_rows`."


class ByteLimit(LimitExceeded):
    """The result exceeds the size limit."""

    advice = "Select fewer columns or rows. An operator can raise `max_result_bytes`."


class CpuLimit(LimitExceeded):
    """The query exceeded its CPU time limit."""

    advice = "Add a more selective filter, or declare a rollup. An operator can raise `max_cpu_ms`."


class ScanLimit(LimitExceeded):
    """The query would scan too much data."""

    advice = (
        "Filter on the dataset's sort column. An operator can raise the limit named in the message."
    )
    reads: tuple[Any, ...] = ()
    """The shards that the query would have read, as `ShardReads`.

    This is set only if the query was rejected for reading too many shards that are not in memory.
    """


class GatherLimit(LimitExceeded):
    """The query would transfer too much data between the executors of a spread dataset."""

    advice = (
        "Filter the rows. An operator can distribute the datasets by the key that the query joins, "
        "groups or counts (`distribute_by`), declare a fallback engine, or raise `max_gather_rows` "
        "and `max_gather_bytes`."
    )
    has_reason = has_remedy = False
    """Whether the message names the operation, and whether it names a remedy.

    An executor knows neither, so the gateway adds them.
    """

    @classmethod
    def of(cls, tenant: str, unit: str, limit: int, size: int, reason: str = "") -> Self:
        """Return the error for a transfer of at least `size`, in the `unit` `rows` or `bytes`."""
        error = cls(
            f"The query must gather at least {size:,} {unit} from several executors onto one"
            f"{reason and f', because {reason}'}. The limit of tenant {tenant} is {limit:,} "
            f"(max_gather_{unit})."
        )
        error.has_reason = bool(reason)
        return error


class MemoryLimit(LimitExceeded):
    """The query needs more memory than the executor's budget allows."""

    advice = (
        "Reduce the number of groups, or select fewer columns. An operator can raise "
        "`executor_memory_bytes`."
    )


class DeadlineExceeded(LimitExceeded):
    """The query exceeded its time limit."""

    advice = (
        "Add a more selective filter, or declare a rollup. An operator can raise `deadline_ms`."
    )


class RoutingError(AccelError):
    """The query could not be routed to an executor."""

    advice = "Retry the query. If the error recurs, check `accel-dask status`."


class NotResident(RoutingError):
    """The dataset has no epoch in memory."""

    advice = (
        "Publish the dataset, or wait until it has loaded. `accel-dask status` shows the progress."
    )
    falls_back = True

    @classmethod
    def of_split_bucket(cls, tenant: str) -> Self:
        """Return the error that replaces a `GatherLimit` while a bucket is on several hosts."""
        return cls(
            f"No executor of tenant {tenant} has all parts of a bucket that the query reads, so "
            "the query would transfer too much data. This can happen during a repair or a "
            "publish. Retry the query. If the error persists, run `accel-dask status`."
        )


class StaleEpoch(RoutingError):
    """An epoch was replaced while a query was being planned or sent to an executor."""

    advice = "Run the query again. In most cases, the gateway retries without reporting this error."
    retryable = True

    @classmethod
    def of_columns(cls, table: str = "a table") -> Self:
        """Return the error for a statement that was compiled for the earlier columns of `table`."""
        return cls(f"The columns of {table} have just changed. Run the query again.")


class EpochRetired(RoutingError):
    """The query must read a specific epoch, but that epoch is no longer served."""

    advice = (
        "End the transaction or take a new snapshot (`with session.snapshot():`), then run the "
        "query again."
    )


class ExecutorUnavailable(RoutingError):
    """The executor did not respond, or exited before it returned the first batch."""

    advice = (
        "Retry the query. An executor normally restarts within a second. If the error "
        "persists, check `accel-dask status`."
    )
    retryable = True
    falls_back = True


class GatewayShuttingDown(RoutingError):
    """The gateway closed the session because it is shutting down. The statement was not run."""

    advice = "Reconnect and send the statement again. A load balancer chooses another gateway."
    retryable = True


class ColdReadFailed(RoutingError):
    """A file of the snapshot is missing, was replaced or cannot be read. No result was returned."""

    advice = "Publish the dataset again, so that it refers to the current files."
    retryable = True
    falls_back = True


class ColdStoreUnavailable(ColdReadFailed):
    """The dataset's object store is not responding, so data outside memory cannot be read."""

    advice = (
        "Restart the object store, or check the network between it and the hosts with "
        "`accel-dask source test`. Queries recover automatically."
    )


class FallbackError(AccelError):
    """The fallback engine could not run the query."""

    advice = "Check the fallback engine and its settings."


class NotPortable(FallbackError):
    """The fallback engine was not used, because its result might differ from DuckDB's."""

    advice = "Simplify the query, or run it when the data is in memory."


class EngineUnavailable(FallbackError):
    """The fallback engine did not respond, or is temporarily disabled after repeated failures."""

    advice = "Check that the fallback engine is running. The gateway reconnects automatically."
    retryable = True


class EngineFailed(FallbackError):
    """The fallback engine rejected the query or failed while running it."""

    advice = "Check the fallback engine's log."


class EngineDisagrees(FallbackError):
    """The fallback engine's result is inconsistent with the query.

    The result has the wrong types, exceeds a LIMIT or is incomplete. Such a result is never
    returned to the client.
    """

    advice = "Change the columns of the fallback engine's table to the types named in the message."


class QueryCancelled(AccelError):
    """The client canceled the query or disconnected."""

    advice = "No action is needed."


class ClientError(AccelError):
    """The notebook client cannot perform the operation. No query was sent."""

    advice = "Change the code as described in the message."


class UnsupportedOperation(ClientError, NotImplementedError):
    """The client does not support the operation. The message suggests an alternative."""

    advice = (
        "Use the alternative given in the message, or call `.compute()` and continue in pandas."
    )


class UnsupportedAttribute(UnsupportedOperation, AttributeError):
    """The client does not support the attribute. `hasattr` reports it as missing."""


class OrderRequired(ClientError):
    """The result depends on row order, but the frame is not sorted."""

    advice = "Sort the frame first: `.sort_values(...)`."


class AlignmentError(ClientError):
    """Two series cannot be aligned, because each comes from a different set of rows."""

    advice = "Merge the two frames, or compute one of them first."


class UnknownColumn(ClientError, KeyError):
    """The frame has no column with the requested name."""

    advice = "Check `frame.columns`. The message suggests the closest name."

    __str__ = Exception.__str__  # KeyError.__str__ would return the repr.


class UnknownLabel(ClientError, KeyError):
    """The frame's index does not contain the requested label."""

    advice = "Check the labels. `.reset_index()` turns them into a column."

    __str__ = Exception.__str__


class ResultTooLarge(ClientError):
    """The result exceeds the session's row limit."""

    advice = "Aggregate or filter first, or raise `options.max_rows`."


class SchemaChanged(ClientError):
    """The dataset's columns have changed since the frame was created."""

    advice = "Create the frame again with `session.table(name)`."


class FallbackForbidden(ClientError):
    """The result came from the fallback engine, but the session does not allow fallback results."""

    advice = "Wait until the data is in memory, or set `options.fallback` to `warn`."


def integer_too_wide(column: str) -> UnsupportedQuery:
    """Return the error for an integer result that exceeds 64 bits, such as a large sum."""
    return UnsupportedQuery(
        f"Column {column} contains an integer of more than 64 bits. Cast it to DECIMAL(38, 0) "
        "to get all of its digits."
    )


def error_class(code: str) -> type[AccelError]:
    """Return the error class with this code, or `AccelError` if the code is unknown."""
    pending: list[type[AccelError]] = [AccelError]
    while pending:
        cls = pending.pop()
        if cls.code == code:
            return cls
        pending.extend(cls.__subclasses__())
    return AccelError
