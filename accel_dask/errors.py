"""The one error tree; every part of accel-dask raises these and nothing else.

AccelError
├─ ConfigError              MissingPart · AccessRefused
├─ StoreError               StoreUnavailable · OutcomeUnknown · CommitConflict ·
│                           WatchCompacted · LeaseLost · StoreMismatch · WaitTimedOut
├─ IllegalTransition · InvariantViolated
├─ LoadError                SourceUnavailable · SnapshotGone · NotAcceleratable ·
│                           SchemaUnsupported · ValidationFailed · ShardDamaged ·
│                           LoaderCrashed
├─ AdmissionError           QuotaExceeded · ResourceExhausted
├─ AuthError                Unauthenticated
├─ QueryError               InvalidQuery · UnknownTable · UnsupportedQuery ·
│                           ReadOnly
│  └─ LimitExceeded         RowLimit · ByteLimit · ScanLimit · CpuLimit · MemoryLimit ·
│                           DeadlineExceeded · TextLimit
├─ RoutingError             NotResident · StaleEpoch · EpochRetired ·
│                           ExecutorUnavailable
│  └─ ColdReadFailed        ColdStoreUnavailable
├─ FallbackError            NotPortable · EngineUnavailable · EngineFailed ·
│                           EngineDisagrees
├─ QueryCancelled
└─ ClientError              UnsupportedOperation · OrderRequired · AlignmentError ·
                            UnknownColumn · UnknownLabel · ResultTooLarge ·
                            SchemaChanged · FallbackForbidden

Three attributes say what a caller may do: `retryable` (the same request may succeed
when it is sent again), `falls_back` (another engine may answer it) and `advice`, in words.
`code` is the stable, machine-readable name that clients see.
"""

from __future__ import annotations

import re
from typing import Any, ClassVar, Final

_RETRY_AFTER: Final = re.compile(r"retry after (\d+) ms")
_SIGNED_QUERY: Final = re.compile(
    r"(?:\?[\w%&=+./:;~*-]*?)?\b(?:x-amz-[\w-]+=|x-goog-[\w-]+=|signature=|sig=)[\w%&=+./:;~*-]+",
    re.IGNORECASE,
)
"""Of S3, Google and Azure. What stands before it may be cut off."""


def without_signatures(text: str) -> str:
    """`text` without the queries of signed links, which open an object for whoever has them."""
    return _SIGNED_QUERY.sub("?...", text)


class AccelError(Exception):
    """Base of everything that accel-dask raises on purpose."""

    retryable: ClassVar[bool] = False
    falls_back: ClassVar[bool] = False
    quotes_query: ClassVar[bool] = False
    """Whether the error's text may have parts of the query in it, and with them values that users
    wrote."""
    advice: ClassVar[str] = "Read the message; it says what to do."
    """What to do about errors of this kind, for the reference of errors."""
    code: ClassVar[str] = "ACCEL_ERROR"

    def __init__(self, *args: object, **of_base: Any) -> None:
        told = (without_signatures(part) if isinstance(part, str) else part for part in args)
        super().__init__(*told, **of_base)

    def for_logs(self) -> str:
        """The error and its cause for a log, without what users wrote."""
        cause = self.__cause__
        if self.quotes_query:
            return f"{self.code} ({type(cause or self).__name__})"
        because = f" ({cause!r:.500})" if cause else ""
        return f"{self.code}: {self}{without_signatures(because)}"

    def _render_traceback_(self) -> list[str]:
        """For IPython: the caller's own lines and the message, without those of libraries."""
        import sysconfig
        import traceback
        from pathlib import Path

        libraries = (str(Path(__file__).parent), sysconfig.get_path("stdlib"))
        own = []
        for frame in traceback.extract_tb(self.__traceback__):
            is_installed = "-packages" in frame.filename
            if not is_installed and not frame.filename.startswith(libraries):
                is_cell = "ipykernel" in frame.filename or frame.filename.startswith("<ipython")
                place = "cell" if is_cell else Path(frame.filename).name
                own.append(f"{place}, line {frame.lineno}: {frame.line}")
        return [*own, f"{type(self).__name__}: {self}"]

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        cls.code = re.sub(r"(?<!^)(?=[A-Z])", "_", cls.__name__).upper()


class ConfigError(AccelError):
    """A setting is missing, malformed or contradicts another."""

    advice = "Correct the setting, option or argument that the message names."


class MissingPart(ConfigError, ImportError):
    """A package is not installed. The message says what to install."""


class AccessRefused(ConfigError):
    """A source does not take the credentials that it was shown, or there are none for it."""

    advice = (
        "Give the process that reads the source the right credentials. `accel-dask source test` "
        "shows which ones each machine has."
    )


class StoreError(AccelError):
    """The state store could not do what was asked."""

    advice = "Look at the scheduler's log and at etcd. If it happens again, report it with the log."


class StoreUnavailable(StoreError):
    """No member of the store answered in time; nothing was changed."""

    advice = "Check that etcd runs and that `[store] endpoints` names it. Queries go on meanwhile."
    retryable = True


class OutcomeUnknown(StoreError):
    """A write was sent but its answer was lost: it may or may not be in place."""

    advice = "Look whether the change is there, then send it again if it is not."


class CommitConflict(StoreError):
    """A requirement of the commit did not hold; nothing was changed."""

    advice = "Somebody changed the same thing at the same time. Look at it and try again."
    retryable = True


class WatchCompacted(StoreError):
    """The revision asked for is no longer kept; read afresh and watch from there."""

    advice = "Nothing: the process reads everything again by itself."
    retryable = True

    def __init__(self, message: str, compact_revision: int = 0) -> None:
        super().__init__(message)
        self.compact_revision = compact_revision


class LeaseLost(StoreError):
    """The lease expired or was revoked; what it guarded may belong to another process."""

    advice = (
        "Nothing, if it happens once: the process registers again. Else look at the machine's "
        "load and at etcd."
    )


class StoreMismatch(StoreError):
    """The store that answered is another cluster, or one whose history went back."""

    advice = (
        "Check `[store] endpoints` and `prefix`. After restoring a backup of etcd, restart "
        "the process."
    )


class WaitTimedOut(StoreError):
    """The cluster's records did not show the expected state in time."""

    advice = "What was asked for goes on. `accel-dask status` says what it waits for."


class IllegalTransition(AccelError):
    """A record was asked to move to a state that its own does not lead to."""

    advice = "This is a bug. Report it with the log."


class InvariantViolated(AccelError):
    """The cluster's records contradict each other: a bug, never a user's fault."""

    advice = "This is a bug. Report it with the log."


class LoadError(AccelError):
    """A snapshot could not become an epoch."""

    advice = "Correct what the reason names, then publish again. The epoch before keeps serving."


class SourceUnavailable(LoadError):
    """The source did not answer; it may later."""

    advice = "Check the catalog's address and the mount of the files, then publish again."
    retryable = True


class SnapshotGone(LoadError):
    """The snapshot, or a file of it, is no longer at the source."""

    advice = (
        "Publish the newest snapshot. Keep snapshots at the source for longer than a load takes."
    )


class NotAcceleratable(LoadError):
    """The snapshot uses a feature that is not read right here, so it is refused."""

    advice = "Rewrite the table as the message says, or leave the column out with `columns`."


class SchemaUnsupported(LoadError):
    """The engine cannot hold a column of this type, or the declared column is absent."""

    advice = "Leave the column out with `columns`, or write it as a type that the message names."


class ValidationFailed(LoadError):
    """A file of the source cannot be read, or the loaded rows do not match its metadata."""

    advice = "Rewrite the files that the message names, then publish again."


class ShardDamaged(LoadError):
    """A shard file is not the one that its manifest describes."""

    advice = (
        "Nothing: the shard is removed and loaded again. If it recurs, check the host's memory."
    )
    retryable = True


class LoaderCrashed(LoadError):
    """The loader process ended without a result."""

    advice = (
        "It is tried again by itself. If it recurs, give loaders more memory (`[host] "
        "loader_memory_bytes`)."
    )
    retryable = True


class AdmissionError(AccelError):
    """The tenant's quota does not admit the request."""

    advice = "Raise the quota that the message names."


class QuotaExceeded(AdmissionError):
    """More memory than the tenant's or the host's budget holds."""

    advice = (
        "Raise the quota that the message names, hold fewer columns or rows, or allow cold shards."
    )


class ResourceExhausted(AdmissionError):
    """More queries came at once than there are slots; every overload is refused with this error."""

    advice = "Come back after the time that the message names. If it recurs, raise `concurrency`."
    retryable = True
    falls_back = True

    @property
    def retry_after_ms(self) -> int:
        """When to come back, as its message says; 0: it does not."""
        match = _RETRY_AFTER.search(str(self))
        return int(match[1]) if match else 0


class AuthError(AccelError):
    """The caller is not known."""

    advice = "Check user and token."


class Unauthenticated(AuthError):
    """The token is missing, wrong or expired."""

    advice = (
        "Check user and token. An operator makes a new token with `accel-dask user rotate-token`."
    )


class QueryError(AccelError):
    """The query itself cannot be answered as it stands."""

    advice = "Change the query as the message says."
    quotes_query = True


class InvalidQuery(QueryError):
    """The text is not a SQL query that parses and binds."""

    advice = "Correct the SQL at the place that the message names."


class UnknownTable(QueryError):
    """The tenant has no dataset of that name. Another tenant's dataset gives the same answer."""

    advice = "List the datasets (`accel-dask dataset list`). A new one must be published first."


class UnsupportedQuery(QueryError):
    """The query uses a construct, function or statement that is not served here."""

    advice = "Write the query as the message says. The SQL reference lists what is served."


class ReadOnly(QueryError):
    """The statement would change something; this is a read-only cache."""

    advice = "Change the data at its source, then publish it."


class LimitExceeded(QueryError):
    """A bound of the request or of the tenant was reached."""

    advice = "Ask for less, or have the operator raise the limit that the message names."
    falls_back = True
    quotes_query = False


class TextLimit(LimitExceeded):
    """The SQL text, its nesting or its lists are larger than the gate accepts."""

    advice = "Send a shorter query: join with a dataset in place of a long list."
    falls_back = False


class RowLimit(LimitExceeded):
    """The answer has more rows than the tenant's limit."""

    advice = "Aggregate, or add a LIMIT. An operator can raise `max_result_rows`."


class ByteLimit(LimitExceeded):
    """The answer has more bytes than the limit."""

    advice = "Select fewer columns or rows. An operator can raise `max_result_bytes`."


class CpuLimit(LimitExceeded):
    """The query used more CPU time than the limit."""

    advice = "Filter more, or declare a rollup. An operator can raise `max_cpu_ms`."


class ScanLimit(LimitExceeded):
    """The query would read, or move between executors, more than the tenant's limit."""

    advice = (
        "Filter by the column that the dataset is sorted by. An operator can raise the limit "
        "that the message names."
    )
    reads: tuple[Any, ...] = ()
    """The query's `ShardReads`, where it is refused because too many of them are cold."""


class MemoryLimit(LimitExceeded):
    """The query needs more memory than the executor's budget."""

    advice = (
        "Group by fewer values, or select fewer columns. An operator can raise "
        "`executor_memory_bytes`."
    )


class DeadlineExceeded(LimitExceeded):
    """The total time allowed for the query has passed."""

    advice = "Filter more, or declare a rollup. An operator can raise `deadline_ms`."


class RoutingError(AccelError):
    """The plan could not be brought to an executor."""

    advice = "Try again. If it recurs, look at `accel-dask status`."


class NotResident(RoutingError):
    """The dataset has no epoch in memory (yet)."""

    advice = (
        "Publish the dataset, or wait until it is loaded: `accel-dask status` says what it "
        "waits for."
    )
    falls_back = True


class StaleEpoch(RoutingError):
    """The ticket names an epoch that this executor does not serve (any more)."""

    advice = "Nothing: the gateway asks again with its newest routing table."
    retryable = True


class EpochRetired(RoutingError):
    """The query is pinned to an epoch that its dataset does not serve (any more)."""

    advice = "End the transaction, or take a new snapshot (`with session.snapshot():`); ask again."


class ExecutorUnavailable(RoutingError):
    """The executor did not answer, or went away before the first batch."""

    advice = "Try again: an executor is back within a second. If not, look at `accel-dask status`."
    retryable = True
    falls_back = True


class ColdReadFailed(RoutingError):
    """A file of the snapshot is gone, was replaced or cannot be read; nothing was answered."""

    advice = "Publish the dataset again: a file of its snapshot changed or is gone."
    retryable = True
    falls_back = True


class ColdStoreUnavailable(ColdReadFailed):
    """The object store of a dataset does not answer, so what is not in memory cannot be read."""

    advice = (
        "Start the store again, or look at the network between it and the hosts: `accel-dask "
        "source test` says how far each gets. Queries work again by themselves."
    )


class FallbackError(AccelError):
    """The engine behind memory could not answer in its place."""

    advice = "Look at the engine and its settings."


class NotPortable(FallbackError):
    """The engine might answer this query otherwise than DuckDB, so it is not asked."""

    advice = "Write the query more simply, or have memory answer it."


class EngineUnavailable(FallbackError):
    """The engine did not answer, or has failed so often that its circuit breaker is open."""

    advice = "Check that the engine runs. It is tried again by itself."
    retryable = True


class EngineFailed(FallbackError):
    """The engine refused the query, or failed on it."""

    advice = "Look at the engine's log."


class EngineDisagrees(FallbackError):
    """The engine's answer contradicts the query: other types, rows beyond a LIMIT, half an answer.
    Such an answer is never shown."""

    advice = "Give the engine's table the column types that the message names."


class QueryCancelled(AccelError):
    """The client went away or cancelled."""

    advice = "Nothing: somebody stopped the query."


class ClientError(AccelError):
    """A frame of the notebook client cannot do what was asked; nothing was sent."""

    advice = "Change the code as the message says."


class UnsupportedOperation(ClientError, NotImplementedError):
    """The operation has no bounded SQL. The message says what to write instead."""

    advice = "Write what the message says. For the rest, `.compute()` first and go on in pandas."


class UnsupportedAttribute(UnsupportedOperation, AttributeError):
    """The attribute has no bounded SQL, so that `hasattr` says it is absent."""


class OrderRequired(ClientError):
    """The result depends on the order of rows, and the frame has none."""

    advice = "Sort the frame first: `.sort_values(...)`."


class AlignmentError(ClientError):
    """Two series are not of the same rows."""

    advice = "Merge the two frames, or compute one of them first."


class UnknownColumn(ClientError, KeyError):
    """The frame has no column of that name."""

    advice = "Look at `frame.columns`; the message names the nearest."

    __str__ = Exception.__str__  # KeyError's own is the repr


class UnknownLabel(ClientError, KeyError):
    """No row of the frame has that label in its index."""

    advice = "Look at the labels: `.reset_index()` makes a column of them."

    __str__ = Exception.__str__


class ResultTooLarge(ClientError):
    """The answer has more rows than the session fetches."""

    advice = "Aggregate or filter first, or raise `options.max_rows`."


class SchemaChanged(ClientError):
    """The dataset's columns are no longer those that the frame was made for."""

    advice = "Make the frame again: `session.table(name)`."


class FallbackForbidden(ClientError):
    """The answer came from the OLAP engine, which the session forbids."""

    advice = "Wait until memory has the data, or set `options.fallback` to `warn`."


def integer_too_wide(column: str) -> UnsupportedQuery:
    """What memory and fallback engines alike say of a sum that does not fit what is sent."""
    return UnsupportedQuery(
        f"column {column} has an integer of more than 64 bits, the most that is sent as one; "
        "cast it to DECIMAL(38, 0) to have all its digits"
    )


def error_class(code: str) -> type[AccelError]:
    """The class of the tree whose `code` this is; `AccelError` for an unknown one."""
    pending: list[type[AccelError]] = [AccelError]
    while pending:
        cls = pending.pop()
        if cls.code == code:
            return cls
        pending.extend(cls.__subclasses__())
    return AccelError
