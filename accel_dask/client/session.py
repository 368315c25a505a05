"""`connect` and `Session`. A session runs queries and records where each result came from."""

from __future__ import annotations

import json
import os
import threading
import time
import uuid
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import fields as dataclass_fields
from dataclasses import replace
from functools import partial
from operator import attrgetter
from typing import Any, Final, Self
from weakref import ref

import pyarrow as pa

from accel_dask.client import display
from accel_dask.client.connection_file import find_current
from accel_dask.client.drivers.parameters import bind_any_style
from accel_dask.client.frames.frame import DataFrame
from accel_dask.client.hybrid.dispatch import Call, run
from accel_dask.client.hybrid.steps import Step, dataset_step
from accel_dask.client.lowering import dtypes, nodes
from accel_dask.client.lowering.nodes import Field, Scan, Text
from accel_dask.client.lowering.rows import Compiled
from accel_dask.client.lowering.view import Item, View, unknown_column
from accel_dask.client.options import Fallback, Options
from accel_dask.client.results.batches import BatchResult
from accel_dask.client.results.materialize import expected_dtype
from accel_dask.client.results.provenance import Provenance, from_receipt, published_epoch
from accel_dask.client.results.running import InterruptibleQuery
from accel_dask.client.results.snapshots import Pins, ResultCache, Snapshots
from accel_dask.client.retries import retry_on_overload
from accel_dask.client.single_sign_on import SavedLogin, name_of
from accel_dask.client.transport import (
    FlightTransport,
    ResultStream,
    Token,
    pin_headers,
    reuse_headers,
)
from accel_dask.client.uploads import restored, rows_of
from accel_dask.errors import (
    AccelError,
    ConfigError,
    EpochRetired,
    FallbackForbidden,
    InvalidQuery,
    NotResident,
    ResultTooLarge,
    SchemaChanged,
    TextLimit,
    UnknownTable,
    UnsupportedOperation,
    error_class,
)
from accel_dask.model.access.providers import JWT_USER, SEPARATOR, is_jwt
from accel_dask.sql.lexer.tokens import without_terminator
from accel_dask.sql.types import Type, enum_of
from accel_dask.wire.flight_client import trusted_certificates

_URL: Final = "ACCEL_URL"
_USER: Final = "ACCEL_USER"
_TOKEN: Final = "ACCEL_TOKEN"  # noqa: S105 - the name of a variable
_OPTIONS: Final = tuple(option.name for option in dataclass_fields(Options))

Parameters = Sequence[Any] | Mapping[str, Any]

_opened: Final[list[ref[Session]]] = []


def connect(url: str | None = None, *, user: str | None = None, token: Token | None = None,
            tls_ca_file: str | None = None, **options: Any) -> Session:  # fmt: skip
    """Connect to a gateway and return a session.

    The URL and the token default to environment variables. If a variable is not set, the login
    saved by `accel-dask login` is used. The last resort is the connection file of the local cluster
    (`accel-dask up`).

    Args:
        url: The gateway, as `grpc://host:port` or `grpc+tls://host:port`. Defaults to `ACCEL_URL`.
        user: The user name. Defaults to `ACCEL_USER`. It is not needed with a JSON Web Token (JWT).
        token: The user's token, a JWT, or a function that returns a JWT. The function is called
            again shortly before its token expires, and must return tokens of the same user.
            Defaults to `ACCEL_TOKEN`.
        tls_ca_file: The CA certificate used to verify the gateway. It is needed only if this
            machine does not already trust that CA. Defaults to `ACCEL_TLS_CA_FILE`.
        **options: Initial values for the fields of `Options`.

    Raises:
        ConfigError: If the gateway or user is not specified, or the certificate is not trusted.
        Unauthenticated: If the user and token do not match.
        ExecutorUnavailable: If the gateway is unreachable.

    Examples:
        >>> with connect(max_rows=500) as other:
        ...     other.tables()
        ['cities', 'orders']
    """
    for name in options.keys() - set(_OPTIONS):
        raise ConfigError(
            f"connect() has no option {name!r}. The valid options are {', '.join(_OPTIONS)}."
        )
    url = url or os.environ.get(_URL)
    user = user or os.environ.get(_USER)
    token = token or os.environ.get(_TOKEN)
    if not token and (saved := _saved_login(url, user)):
        url, token = saved.url, saved
    if token and (callable(token) or is_jwt(token)):
        user = JWT_USER
    if not url or not token:
        url, user, token = _local(url, user, token)
    if not user:
        raise ConfigError(f"No user was specified. Pass connect(user=...) or set {_USER}.")
    trusted = trusted_certificates(tls_ca_file)
    session = Session(FlightTransport(url, user, token, trusted), Options(**options))
    _opened.append(ref(session))
    return session


def newest_session(url: str = "") -> Session | None:
    """Return the newest session that is still open, or None if there is none.

    If `url` is given, only sessions with that gateway are considered.
    """
    _opened[:] = [
        reference
        for reference in _opened
        if (session := reference()) is not None and not session.is_closed
    ]
    sessions = [session for reference in _opened if (session := reference()) is not None]
    return next(
        (session for session in reversed(sessions) if url in {"", session._transport.where[0]}),
        None,
    )


def known_token(url: str, user: str) -> Token:
    """Find a token for `user` at the gateway `url`.

    Tokens are not pickled, so an unpickled frame must look up its token. The lookup tries the
    user's open sessions, then the variable ACCEL_TOKEN, and then the local cluster's connection
    file.

    Raises:
        ConfigError: If this process has no token for the user.
    """
    for reference in reversed(_opened):
        session = reference()
        if session and not session.is_closed and session._transport.where[:2] == (url, user):
            return session._transport.where.token
    if user.startswith(JWT_USER + SEPARATOR):
        if name_of(os.environ.get(_TOKEN, "")) == user:
            return os.environ[_TOKEN]
        if (saved := SavedLogin.find(url)) and name_of(saved()) == user:
            return saved
    elif os.environ.get(_TOKEN) and os.environ.get(_USER, user) == user:
        return os.environ[_TOKEN]
    try:
        return _local(url, user, None)[2]
    except ConfigError as error:
        raise ConfigError(
            f"Cannot run the unpickled frame, because this process has no token for user {user} "
            f"at {url}. Tokens are not pickled. Call connect({url!r}, user={user!r}, token=...) "
            f"first, or set {_TOKEN}. To run a frame on Dask workers, use dask.compute(frame) "
            "or dask.delayed(function)(frame)."
        ) from error


def _saved_login(url: str | None, user: str | None) -> SavedLogin | None:
    if not url and (current := find_current()):
        url = current.gateways[0]
    return SavedLogin.find(url or None, user)


def _local(url: str | None, user: str | None, token: Token | None) -> tuple[str, str, Token]:
    current = find_current()
    if current is None:
        raise ConfigError(
            "The gateway URL or the token was not specified, and no local cluster is running. "
            f"Call connect(url, user=..., token=...), or set {_URL}, {_USER} and {_TOKEN}. To "
            "start a local cluster, run accel-dask up."
        )
    if url and not token and not current.has_gateway(url):
        raise ConfigError(
            f"No token was specified for {url}. The local cluster's stored tokens cannot be "
            "used, because that URL is not one of its gateways. Call connect(url, user=..., "
            f"token=...), or set {_USER} and {_TOKEN}."
        )
    if not current.tokens and not token:
        raise ConfigError(
            "The local cluster has no stored token. To create a tenant and a token, run "
            "accel-dask tenant create NAME. If you already have a token, call "
            f"connect(user=..., token=...), or set {_USER} and {_TOKEN}."
        )
    users = sorted(current.tokens)
    user = user or current.default_user
    if not user:
        raise ConfigError(
            "No user was specified. The local cluster has no default user, because its users "
            f"belong to different tenants. The users are {', '.join(users)}. Call "
            f"connect(user={users[0]!r}), or set {_USER}={users[0]}."
        )
    known = token or current.tokens.get(user)
    if not known:
        raise ConfigError(
            f"No token is stored for user {user}. Tokens are stored only for "
            f"{', '.join(users)}. Call connect(user={user!r}, token=...), or set {_TOKEN}."
        )
    return url or current.gateways[0], user, known


class Session:
    """A user's connection to a gateway. Every frame runs its queries through a session.

    `options` holds the session's options, and `last_query` describes where the last result came
    from. A session is a context manager.

    Examples:
        >>> orders.amount.sum()
        np.float64(90.0)
        >>> session.last_query.route, session.last_query.epochs
        ('hot', (('orders', 1),))
    """

    def __init__(self, transport: FlightTransport, options: Options | None = None) -> None:
        self._transport = transport
        self.is_closed = False
        self.options = options or Options()
        self.last_query: Provenance | None = None
        """The provenance of the most recent result."""
        self.fallbacks = 0
        """The number of results that came from a fallback engine."""
        self.pandas_steps = 0
        """The number of steps that ran in pandas on fetched rows."""
        self._uploads = 0
        """The number of datasets that were published or dropped. Each one outdates row counts."""
        self._scans: dict[str, Scan] = {}
        self._datasets: dict[str, Step] = {}
        """The row count of each dataset, and its rows if they were fetched."""
        self._seen: dict[tuple[bool, str], tuple[object, tuple[Field, ...]]] = {}
        """The epochs and columns from the last schema check, for each dataset or SQL query.

        The key is `(True, name)` for a dataset and `(False, sql)` for a query.
        """
        self._snapshots = Snapshots()
        self._cache = ResultCache()

    def __setattr__(self, name: str, value: Any) -> None:
        """Raise an error if the user sets an option on the session instead of on `options`.

        Such an assignment would have no effect.
        """
        if name in _OPTIONS:
            raise ConfigError(
                f"The option {name} cannot be set directly on the session. Write "
                f"session.options.{name} = {value!r} instead."
            )
        super().__setattr__(name, value)

    def __repr__(self) -> str:
        """Describe the connection and the last query, with a usage hint. No query is run."""
        url, user, *_ = self._transport.where
        last = f" Last query: {self.last_query.line()}." if self.last_query is not None else ""
        return (
            f"<accel Session of {user} at {url}.{last} Use .tables() to list datasets, and "
            ".table(name) or .sql(text) to get a frame>"
        )

    # Datasets and frames

    def tables(self) -> list[str]:
        """Return the sorted names of the datasets and views that can be queried.

        Examples:
            >>> session.tables()
            ['cities', 'orders']
        """
        return self._transport.names()

    def table(self, name: str) -> DataFrame:
        """Return the dataset or view `name` as a lazy frame.

        The frame's columns are fetched from the gateway once, and the frame can be reused for many
        queries.

        Raises:
            UnknownTable: If the dataset does not exist.
            NotResident: If the dataset has not been loaded yet. The message gives the reason.

        Examples:
            >>> session.table("orders").shape
            (5, 4)
        """
        scan, known = self._scan(name), self._scans.get(name)
        # Reuse the scan if it is unchanged, so that two frames of one dataset can be aligned.
        if known is None or not _is_same(known, scan):
            known = self._scans[name] = scan
        frame = self._frame(known)
        self._datasets[name] = dataset_step(frame, self._datasets.get(name))
        return frame

    def sql(self, text: str, parameters: Parameters | None = None) -> DataFrame:
        """Return a lazy frame for a query written in DuckDB's SQL dialect.

        The gateway checks the query immediately, and runs it when the frame is computed.

        Args:
            text: The query.
            parameters: A list of values for the placeholders `?` or `$1`, or a dict of values for
                placeholders such as `$city`. The values are quoted, so they can be user input.

        Raises:
            QueryError: If the gateway rejects the query.

        Examples:
            >>> totals = session.sql("SELECT city, sum(amount) AS total FROM orders GROUP BY city")
            >>> totals[totals.total > 50].compute()
               city  total
            0  Rome   65.0
            >>> len(session.sql("SELECT * FROM orders WHERE city = $city", {"city": "Oslo"}))
            3
        """
        text, pins = _bound(text, parameters), self._snapshots.current()
        schema = retry_on_overload(lambda _: self._transport.describe(text, pins), self.options)
        return self._frame(Text(text, _fields(schema), sort_by=_sort_by(schema)))

    def batch(
        self, statements: Mapping[str, str | tuple[str, Parameters]]
    ) -> Generator[tuple[str, BatchResult]]:
        """Run several statements on the same epochs, and yield each name and result when ready.

        The statements are sent in one request when the iteration starts. A statement that fails
        yields a result with an `error`, and the others continue. The session's timeout and
        `max_rows` apply to each statement. Closing the generator cancels the remaining statements.

        Args:
            statements: The statements by name. Each is a query, or a pair of a query and its
                parameters, as for `sql`.

        Raises:
            AccelError: If the gateway rejects the whole batch, for example because it is too large.

        Examples:
            >>> statements = {
            ...     "total": "SELECT sum(amount) AS total FROM orders",
            ...     "oslo": ("SELECT count(*) AS n FROM orders WHERE city = ?", ["Oslo"]),
            ... }
            >>> results = dict(session.batch(statements))
            >>> results["oslo"].to_pandas()
               n
            0  3
            >>> results["total"].provenance.epochs == results["oslo"].provenance.epochs
            True
        """
        queries = {
            name: _bound(one, None) if isinstance(one, str) else _bound(*one)
            for name, one in statements.items()
        }
        query = self._start(partial(self._transport.batch, queries), self._snapshots.current())
        return self._batch_results(query, queries)

    def _batch_results(
        self, query: InterruptibleQuery, queries: Mapping[str, str]
    ) -> Generator[tuple[str, BatchResult]]:
        started = time.perf_counter()
        with closing(query.batches()) as batches:
            for row in (row for batch in batches for row in batch.to_pylist()):
                milliseconds = (time.perf_counter() - started) * 1000
                yield row["name"], self._batch_result(row, queries[row["name"]], milliseconds)

    def _batch_result(self, row: Mapping[str, Any], sql: str, milliseconds: float) -> BatchResult:
        receipt = json.loads(row["receipt"])
        provenance = from_receipt(receipt, sql, rows=receipt.get("rows", 0), ms=milliseconds)
        try:
            if row["rows"] is None:
                raise error_class(receipt["outcome"])(receipt["reason"])
            _check_rows(provenance.rows, self.options.max_rows)
            outcome = pa.ipc.open_stream(row["rows"]).read_all()
            self.last_query = provenance
        except AccelError as error:
            outcome = error
        return BatchResult(
            outcome, provenance, lambda schema: self._frame(Text(sql, _fields(schema)))._view
        )

    def publish(self, name: str, frame: Any, *, replace: bool = True) -> DataFrame:
        """Upload a local frame as the dataset `name`, and return the dataset once it is served.

        This requires the role `admin`. The dataset survives a restart of the cluster. Queries read
        the previous rows until all new rows are loaded, and a failed upload changes nothing.

        Args:
            name: The name of a new dataset, or of one that was uploaded before.
            frame: A pandas, Polars or Dask DataFrame, or an Arrow table or stream. A Dask frame is
                computed one partition at a time. A pandas index is stored as columns, and becomes
                the index of the returned frame. An index that only numbers the rows is dropped.
            replace: Whether an existing uploaded dataset can be replaced.

        Raises:
            PermissionDenied: If the user is not an administrator, or `name` is an existing dataset
                that was not uploaded.
            QuotaExceeded: If the frame exceeds a limit for uploads.
            LoadError: If the rows cannot be loaded, for example for lack of memory.

        Examples:
            >>> goals = pa.table({"city": ["Oslo", "Rome"], "goal": [30, 60]})  # doctest: +SKIP
            >>> len(session.publish("goals", goals))  # doctest: +SKIP
            2
        """
        if self._snapshots.current() is not None:
            raise UnsupportedOperation(
                "A dataset cannot be published inside `with session.snapshot():`, because the "
                "block keeps reading the same version (epoch) of each dataset. Publish after the "
                "block."
            )
        rows = rows_of(frame)
        self._transport.upload(name, rows.schema, rows.batches, replace=replace)
        self._uploads += 1
        published = self.table(name)
        view, depth = published._view, len(rows.index)
        changed = {
            item.label: example
            for item, example in zip(view.columns, rows.examples, strict=False)
            if example.dtype == object or example.dtype != expected_dtype(item.expr)
        }
        if not (depth or changed):
            return published
        index = tuple(map(Item, rows.index, (item.expr for item in view.columns)))
        indexed = DataFrame(self, View(view.rows, view.columns[depth:], index))
        if self.options.strict:
            return indexed
        levels = list(rows.index)  # The step below must not keep the uploaded rows in memory.

        def in_pandas(frame: Any) -> Any:
            for label, example in changed.items():
                frame[label] = restored(frame[label], example)
            keys = list(frame.columns[:depth])
            return frame.set_index(keys).rename_axis(levels) if keys else frame

        # With the step recorded, later steps in pandas get the rows in their uploaded order.
        step = "astype" if changed else "set_index"
        recorded: DataFrame = run(Call(step, in_pandas, (published,), {}, lambda _: indexed))
        return recorded

    def drop(self, name: str) -> None:
        """Delete a dataset that was uploaded with `publish`. This requires the role `admin`.

        Raises:
            UnknownTable: If the dataset does not exist.
            PermissionDenied: If the dataset was not created by an upload, or if a view or a role
                refers to it.

        Examples:
            >>> session.drop("goals")  # doctest: +SKIP
        """
        self._transport.action("accel.drop", {"dataset": name})
        self._uploads += 1

    def refresh(self) -> None:
        """Discard the cached column information of all datasets.

        Examples:
            >>> session.refresh()
        """
        self._scans.clear()
        self._datasets.clear()
        self._seen.clear()

    def _scan(self, name: str) -> Scan:
        pins = self._snapshots.current()
        tables = retry_on_overload(lambda _: self._transport.tables(name, pins), self.options)
        schema = tables.get(name)
        if schema is None:
            raise self._unavailable_error(name)
        return Scan(name, _fields(schema), _sort_by(schema))

    def _unavailable_error(self, name: str) -> AccelError:
        """Return the error that explains why the dataset `name` cannot be queried."""
        quoted = name.replace('"', '""')
        try:
            self._transport.describe(f'SELECT * FROM "{quoted}"')  # noqa: S608 - quoted names
        except NotResident as error:
            return error
        except AccelError:
            pass  # The dataset does not exist.
        names = self.tables()
        if not names:
            return UnknownTable(
                f"There is no dataset {name!r}. The tenant has no published datasets yet."
            )
        return UnknownTable(unknown_column(name, names).replace("column", "dataset"))

    def _frame(self, source: Scan | Text) -> DataFrame:
        columns = nodes.scan_columns(source)
        return DataFrame(self, View(source, tuple(Item(column.name, column) for column in columns)))

    # Running queries

    def fetch(self, compiled: Compiled, cap: int) -> tuple[pa.Table, Provenance]:
        """Run a query and return the whole result with its provenance.

        Raises:
            ResultTooLarge: If the result has more than `cap` rows.
            FallbackForbidden: If the query needs a fallback engine but `options.fallback` forbids
                it.
            AccelError: If the gateway rejects the query or the query fails.
        """
        pins = self._pins_of(compiled)
        use_cache = self.options.result_cache and self.options.rollups and not compiled.lists
        known = self._cached(compiled, pins) if pins is not None and use_cache else None
        if known is not None:
            return known
        started = time.perf_counter()
        with self._explain_errors(compiled):
            table, receipt = self._start_query(compiled, pins).whole()
        milliseconds = (time.perf_counter() - started) * 1000
        _check_rows(table.num_rows, cap)
        provenance = from_receipt(receipt, compiled.sql, rows=table.num_rows, ms=milliseconds)
        self._record(compiled, provenance)
        if pins is not None and use_cache:
            limit = self.options.cache_bytes
            self._cache.put(compiled.sql, pins, table, provenance, limit)
        return table, provenance

    def stream(self, compiled: Compiled, cap: int) -> Iterator[tuple[pa.Table, None]]:
        """Run a query and yield the batches of its result as they arrive.

        Raises:
            ResultTooLarge: If the next batch would bring the total above `cap` rows.
        """
        query = self._start_query(compiled, self._pins_of(compiled))
        rows, started = 0, time.perf_counter()
        with closing(query.batches()) as batches, self._explain_errors(compiled):
            for batch in batches:
                rows += batch.num_rows
                _check_rows(rows, cap)
                yield pa.Table.from_batches([batch]), None
        milliseconds = (time.perf_counter() - started) * 1000
        provenance = from_receipt(query.receipt(), compiled.sql, rows=rows, ms=milliseconds)
        self._record(compiled, provenance)

    def _pins_of(self, compiled: Compiled) -> Pins | None:
        """Return the epochs that the query must read, or None if the query is not pinned.

        Two things can pin a query to specific epochs: an open snapshot, and bin edges that were
        computed from the data, as in `qcut`.

        Raises:
            EpochRetired: If the snapshot and the bins require different epochs.
        """
        pins = self._snapshots.current()
        for dataset, epoch in compiled.pins:
            if pins is not None and pins.get(dataset, epoch) != epoch:
                raise EpochRetired(
                    f"The frame's bins were computed from epoch {epoch} of dataset {dataset}, but "
                    f"the open snapshot reads epoch {pins[dataset]}. Create the bins with cut(), "
                    "qcut() or resample() inside the `with session.snapshot():` block."
                )
        return {**(pins or {}), **dict(compiled.pins)} if compiled.pins else pins

    def _start_query(self, compiled: Compiled, pins: Pins | None) -> InterruptibleQuery:
        lists: dict[str, Any] = {"lists": compiled.lists} if compiled.lists else {}
        return self._start(partial(self._transport.query, compiled.sql, **lists), pins)

    def _start(self, send: Callable[..., ResultStream], pins: Pins | None) -> InterruptibleQuery:
        """Prepare the request that `send` makes, with the session's options."""
        name, headers = uuid.uuid4().hex, pin_headers(pins) | self._reuse_headers()
        if self.options.fallback == Fallback.FORBID:
            headers["x-accel-fallback"] = "forbid"
        canceled = threading.Event()

        def start(timeout_ms: int) -> ResultStream:
            return send(timeout_ms=timeout_ms, headers=headers, name=name)

        def cancel() -> None:
            canceled.set()
            self._transport.cancel(name)

        return InterruptibleQuery(
            lambda: retry_on_overload(start, self.options, canceled),
            cancel,
            progress_ms=self.options.progress_ms,
        )

    def _reuse_headers(self) -> dict[str, str]:
        return reuse_headers(result_cache=self.options.result_cache, rollups=self.options.rollups)

    def receipts(self, last: int = 10) -> list[dict[str, Any]]:
        """Return the receipts of the tenant's most recent queries, newest first.

        `last` is the maximum number of receipts to return.

        Examples:
            >>> len(orders)
            5
            >>> session.receipts(1)[0]["route"]
            'hot'
        """
        receipts: list[dict[str, Any]] = self._transport.action("accel.receipts", {"last": last})
        return receipts

    def explain(self, compiled: Compiled, cap: int) -> str:
        """Describe a compiled query: its SQL, its columns, its row limit and the gateway's plan."""
        columns = ", ".join(f"{table}.{name}" for table, name in compiled.columns)
        bound = "one row" if compiled.is_single_row else f"at most {cap:,} rows (more is an error)"
        plan = self._transport.explain(compiled.sql, self._reuse_headers())
        message = f"SQL      {compiled.sql}\nreads    {columns}\nbound    {bound}\n\n{plan}"
        return display.Text(message)

    def _record(self, compiled: Compiled, provenance: Provenance) -> None:
        self.last_query = provenance
        self._check_columns(compiled, provenance)
        if provenance.route != "olap":
            return
        self.fallbacks += 1
        match Fallback(self.options.fallback):
            case Fallback.FORBID:  # The gateway did not honor the header.
                raise FallbackForbidden(
                    f"The result came from the fallback engine ({provenance.reason}). Set "
                    "options.fallback to 'allow' or 'warn' to accept such results."
                )
            case Fallback.WARN:
                read = "the served snapshot" if provenance.is_pinned else "its latest data"
                display.notice(
                    f"The query ran on the fallback engine, which read {read}. Reason: "
                    f"{provenance.reason}"
                )
            case Fallback.ALLOW:
                pass

    def _check_columns(self, compiled: Compiled, provenance: Provenance) -> None:
        """Check that the inputs of a frame still have the expected columns.

        An input is a dataset or a SQL query. The frame's SQL depends on the column types, and a new
        epoch can change those types. The schema is therefore fetched again whenever the epoch has
        changed since the last check. A view has no epoch, so its schema is fetched after every
        query. Added columns are ignored.

        Raises:
            SchemaChanged: If a column was removed or changed.
        """
        epochs = dict(provenance.epochs)
        for source in compiled.sources:
            is_table = isinstance(source, Scan)
            name = source.table if isinstance(source, Scan) else source.sql
            at = epochs.get(name, provenance.query_id) if is_table else provenance.epochs
            if not at:
                continue
            seen = self._seen.get((is_table, name))
            if seen is None or seen[0] != at:
                seen = self._seen[is_table, name] = at, self._fields_now(source, compiled)
            _check_fields(source, seen[1])

    @contextmanager
    def _explain_errors(self, compiled: Compiled) -> Iterator[None]:
        """Catch two kinds of error in the `with` block, and raise clearer ones instead.

        The two cases are SQL that is too long, and an input whose columns have changed.

        Raises:
            SchemaChanged: If the query was rejected and the columns that it reads have changed.
        """
        try:
            yield
        except TextLimit as error:
            raise TextLimit(
                f"{str(error).rstrip('.')}. Lists, dicts and local frames are sent as part of the "
                "SQL. If you passed a large one, load it as a dataset, and merge with that "
                "dataset instead."
            ) from error
        except InvalidQuery as error:
            for source in compiled.sources:
                try:
                    fields = self._fields_now(source, compiled)
                except AccelError:  # The original error is more informative.
                    continue
                try:
                    _check_fields(source, fields)
                except SchemaChanged as changed:
                    raise changed from error
            raise

    def _fields_now(self, source: Scan | Text, compiled: Compiled) -> tuple[Field, ...]:
        """Fetch the columns of `source` from the gateway.

        If the compiled query is pinned to an epoch, return the columns of that epoch.
        """
        pins = self._pins_of(compiled)
        if isinstance(source, Text):
            return _fields(self._transport.describe(source.sql, pins))
        schema = self._transport.tables(source.table, pins).get(source.table)
        return () if schema is None else _fields(schema)

    # Snapshots

    @contextmanager
    def snapshot(self) -> Iterator[Mapping[str, int]]:
        """Pin the current epochs, so that all queries inside the `with` block read the same data.

        The context manager yields a mapping from dataset names to epoch numbers.

        If one of these epochs is no longer available, the query fails instead of reading another
        epoch. The snapshot also applies to other threads, unless they have opened their own.

        Examples:
            >>> with session.snapshot() as epochs:
            ...     epochs["orders"], len(orders), orders.amount.sum()
            (1, 5, np.float64(90.0))
        """
        pins = self._epochs()
        try:
            with self._snapshots.opened(pins):
                yield dict(pins)
        finally:
            if not self._snapshots.is_any:
                self._cache.clear()

    def _epochs(self) -> dict[str, int]:
        """Return the current epoch of each dataset that the user can see."""
        datasets = self._transport.action("accel.datasets", {})
        return {dataset["dataset"]: published_epoch(dataset) for dataset in datasets}

    def _cached(self, compiled: Compiled, pins: Pins) -> tuple[pa.Table, Provenance] | None:
        result = self._cache.get(compiled.sql, pins)
        if result is None:
            return None
        table, provenance = result
        self.last_query = replace(provenance, is_cached=True, total_ms=0.0)
        return table, self.last_query

    # Closing

    def close(self) -> None:
        """Close the connection.

        Examples:
            >>> other = connect()
            >>> other.close()
            >>> other.is_closed
            True
        """
        self.is_closed = True
        self._transport.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _bound(text: str, parameters: Parameters | None) -> str:
    return bind_any_style(without_terminator(text), () if parameters is None else parameters)


def _fields(schema: pa.Schema) -> tuple[Field, ...]:
    fields = []
    for field in schema:
        metadata = field.metadata or {}
        nulls = metadata.get(b"accel:nulls", b"")
        labels = Type.of(metadata.get(b"ARROW:FLIGHT:SQL:TYPE_NAME", b"").decode()).labels
        fields.append(
            Field(
                field.name,
                dtypes.DType(dtypes.Kind.CATEGORY, "INTEGER", "", labels)
                if labels
                else dtypes.nullable(
                    dtypes.zoned(dtypes.of_arrow(field.type), metadata.get(b"accel:zone", b"")),
                    metadata.get(b"accel:na") == b"1",
                ),
                may_nan=metadata.get(b"accel:nan") != b"0",
                # A frame outlives an epoch, and the next epoch may contain NULLs.
                may_null=field.nullable and nulls != b"never",
                has_missing={b"never": False, b"0": False, b"some": True}.get(nulls),
            )
        )
    return tuple(fields)


def _sort_by(schema: pa.Schema) -> tuple[str, ...]:
    names = (schema.metadata or {}).get(b"accel:sort_by", b"").decode()
    return tuple(names.split("\x1f")) if names else ()


def _is_same(one: Scan, other: Scan) -> bool:
    """Return whether two scans have the same columns and the same `sort_by`."""
    describe = attrgetter("name", "dtype", "may_nan", "may_null", "has_missing")
    ours, theirs = (list(map(describe, scan.fields)) for scan in (one, other))
    return one.sort_by == other.sort_by and ours == theirs


def _check_fields(source: Scan | Text, now: tuple[Field, ...]) -> None:
    """Check that previously compiled SQL is still valid for the dataset or query `source`.

    `now` lists the current columns of `source`. The SQL can depend on a column without mentioning
    it. For example, the compiler omits a NULL check if the column is not nullable. Every column is
    therefore checked.

    Raises:
        SchemaChanged: If a column was removed, changed its type or became nullable.
    """
    # If a query has several columns with the same name, the first one counts.
    current = {field.name: field for field in reversed(now)}
    for name, old in {field.name: field for field in reversed(source.fields)}.items():
        new = current.get(name)
        if new is None:
            change = f"{name!r} was removed"
        elif new.dtype != old.dtype:
            change = f"{name!r} was {_type_name(old)} and is now {_type_name(new)}"
        elif (new.may_null and not old.may_null) or (new.may_nan and not old.may_nan):
            change = f"{name!r} might now have missing values"
        else:
            continue
        constructor = (
            f"session.table({source.table!r})"
            if isinstance(source, Scan)
            else f"session.sql({source.sql[:60]!r})"
        )
        what = source.table if isinstance(source, Scan) else "a query"
        raise SchemaChanged(
            f"The columns of {what} have changed: {change}. "
            f"Create the frame again with {constructor}."
        )


def _type_name(field: Field) -> str:
    if field.dtype.categories:
        return enum_of(map(str, field.dtype.categories)).abbreviated
    zone = f" in {field.dtype.zone}" if field.dtype.kind is dtypes.Kind.TIMESTAMPTZ else ""
    return f"{field.dtype.sql}{zone}{' (nullable)' if field.dtype.has_na else ''}"


def _check_rows(rows: int, cap: int) -> None:
    if rows > cap:
        raise ResultTooLarge(
            f"The result has more rows than max_rows={cap:,} allows. Reduce it by aggregating "
            "(groupby, agg), by filtering, or with .head(n) or .nlargest(n, column). To raise "
            "the limit, set session.options.max_rows = n."
        )
