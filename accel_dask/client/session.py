"""Connections, and how frames run on them: bounded, cancellable, with provenance."""

from __future__ import annotations

import os
import time
import uuid
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import fields as dataclass_fields
from dataclasses import replace
from typing import Any, Final, Self
from weakref import ref

import pyarrow as pa

from accel_dask.client import display
from accel_dask.client.connection_file import find_current
from accel_dask.client.frames.frame import DataFrame
from accel_dask.client.lowering import dtypes, nodes
from accel_dask.client.lowering.nodes import Field, Scan, Text
from accel_dask.client.lowering.rows import Compiled
from accel_dask.client.lowering.view import Item, View, unknown_column
from accel_dask.client.options import Fallback, Options
from accel_dask.client.results.provenance import Provenance, from_receipt, published_epoch
from accel_dask.client.results.running import Watched
from accel_dask.client.results.snapshots import AnswerCache, Pins, Snapshots
from accel_dask.client.transport import FlightTransport, pin_headers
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
)
from accel_dask.model.type_names import abbreviated, enum_labels, enum_type
from accel_dask.wire.flight_client import trusted_certificates

_URL: Final = "ACCEL_URL"
_USER: Final = "ACCEL_USER"
_TOKEN: Final = "ACCEL_TOKEN"  # noqa: S105 - the name of a variable
_OPTIONS: Final = tuple(option.name for option in dataclass_fields(Options))

_opened: Final[list[ref[Session]]] = []


def connect(url: str | None = None, *, user: str | None = None, token: str | None = None,
            tls_ca_file: str | None = None, **options: Any) -> Session:  # fmt: skip
    """A session with a gateway: at `url`, else what ACCEL_URL, ACCEL_USER and ACCEL_TOKEN say,
    else the local cluster that runs. `tls_ca_file` (ACCEL_TLS_CA_FILE) has who signed the gateway's
    certificate, if this machine does not know it. `options` are those of `Options`.

    Raises:
        ConfigError: nothing says where, or who; the gateway's certificate is not trusted.
        Unauthenticated: user and token do not match.
        ExecutorUnavailable: no gateway answers there.
    """
    for name in options.keys() - set(_OPTIONS):
        raise ConfigError(f"connect({name}=...) is not an option; use {', '.join(_OPTIONS)}")
    url = url or os.environ.get(_URL)
    user = user or os.environ.get(_USER)
    token = token or os.environ.get(_TOKEN)
    if not url or not token:
        url, user, token = _local(url, user, token)
    if not user:
        raise ConfigError(f"say who is asking: connect(user=...), or {_USER}")
    trusted = trusted_certificates(tls_ca_file)
    session = Session(FlightTransport(url, user, token, trusted), Options(**options))
    _opened.append(ref(session))
    return session


def newest_session(url: str = "") -> Session | None:
    """The one that `connect` gave last, of those (at `url`) that are still open."""
    _opened[:] = [
        kept for kept in _opened if (session := kept()) is not None and not session.is_closed
    ]
    sessions = [session for kept in _opened if (session := kept()) is not None]
    return next(
        (session for session in reversed(sessions) if url in {"", session._transport.where[0]}),
        None,
    )


def known_token(url: str, user: str) -> str:
    """Return the token for an unpickled frame: that of an open session of `user` at `url`, else
    ACCEL_TOKEN, else the local cluster's.

    Raises:
        ConfigError: this process has none.
    """
    for kept in reversed(_opened):
        session = kept()
        if session and not session.is_closed and session._transport.where[:2] == (url, user):
            return session._transport.where.token
    if os.environ.get(_TOKEN) and os.environ.get(_USER, user) == user:
        return os.environ[_TOKEN]
    try:
        return _local(url, user, None)[2]
    except ConfigError as error:
        raise ConfigError(
            f"a pickled frame contains no token, and this process has none for user {user} at "
            f"{url}; call connect({url!r}, user={user!r}, token=...) first, or set {_TOKEN}. To "
            "run a frame on Dask workers, use dask.compute(frame) or dask.delayed(function)(frame)"
        ) from error


def _local(url: str | None, user: str | None, token: str | None) -> tuple[str, str, str]:
    current = find_current()
    if current is None:
        raise ConfigError(
            f"where is the gateway? connect(url, user=..., token=...), {_URL} with {_USER} and "
            f"{_TOKEN}, or a local cluster (accel-dask up)"
        )
    if url and not token and not current.has_gateway(url):
        raise ConfigError(
            f"{url} is not of the local cluster, whose tokens are kept here: connect(url, "
            f"user=..., token=...), or {_USER} and {_TOKEN}"
        )
    if not current.tokens and not token:
        raise ConfigError(
            "the local cluster has no tenant yet whose token is kept here: accel-dask tenant "
            f"create NAME; or say who asks: connect(user=..., token=...), or {_USER} and {_TOKEN}"
        )
    users = sorted(current.tokens)
    user = user or current.default_user
    if not user:
        raise ConfigError(
            f"who asks? The local cluster knows {', '.join(users)}, and they are of several "
            f"tenants: connect(user={users[0]!r}), or set {_USER}={users[0]}"
        )
    known = token or current.tokens.get(user)
    if not known:
        raise ConfigError(
            f"no token of user {user} is kept here (there are those of {', '.join(users)}): "
            f"connect(user={user!r}, token=...), or {_TOKEN}"
        )
    return url or current.gateways[0], user, known


class Session:
    """One user's connection. Frames of it run on it."""

    def __init__(self, transport: FlightTransport, options: Options | None = None) -> None:
        self._transport = transport
        self.is_closed = False
        self.options = options or Options()
        self.last_query: Provenance | None = None
        """Where the newest answer came from."""
        self.fallbacks = 0
        """Answers that came from the OLAP engine."""
        self._scans: dict[str, Scan] = {}
        self._seen: dict[tuple[bool, str], tuple[object, tuple[Field, ...]]] = {}
        """Columns of datasets (true) and texts, and the epochs at which they were looked at."""
        self._snapshots = Snapshots()
        self._cache = AnswerCache()

    def __setattr__(self, name: str, value: Any) -> None:
        """Refuse an option that is set on the session, where it would have no effect."""
        if name in _OPTIONS:
            raise ConfigError(f"{name} is an option; write session.options.{name} = {value!r}")
        super().__setattr__(name, value)

    def __repr__(self) -> str:
        """Who asks where, what came last, and how to go on. Runs no query."""
        url, user, *_ = self._transport.where
        last = f" Last query: {self.last_query.line()}." if self.last_query is not None else ""
        return (
            f"<accel Session of {user} at {url}.{last} .tables() names the datasets, "
            ".table(name) gives one as a frame, .sql(text) a query's rows>"
        )

    # What there is

    def tables(self) -> list[str]:
        """The names of the datasets that can be asked."""
        return self._transport.names()

    def table(self, name: str) -> DataFrame:
        """The dataset `name` as a lazy frame, with the columns that it has now: the gateway is
        asked for them. Frames keep theirs, so one frame does for many queries.

        Raises:
            UnknownTable: there is none of that name.
            NotResident: nothing of it was loaded yet; says why.
        """
        scan, known = self._scan(name), self._scans.get(name)
        # The same one again if it can be, so that two such frames are of the same rows.
        if known is None or not _is_same(known, scan):
            known = self._scans[name] = scan
        return self._frame(known)

    def sql(self, text: str) -> DataFrame:
        """The answer to a query of one's own, as a lazy frame to go on from.

        Raises:
            QueryError: the gateway would not take it.
        """
        text = text.strip().rstrip(";")
        schema = self._transport.describe(text, self._snapshots.current())
        return self._frame(Text(text, _fields(schema), sort_by=_sort_by(schema)))

    def refresh(self) -> None:
        """Forget what is known of datasets' columns."""
        self._scans.clear()
        self._seen.clear()

    def _scan(self, name: str) -> Scan:
        schema = self._transport.tables(name, self._snapshots.current()).get(name)
        if schema is None:
            raise self._absent(name)
        return Scan(name, _fields(schema), _sort_by(schema))

    def _absent(self, name: str) -> AccelError:
        """Why the dataset `name` cannot be asked."""
        quoted = name.replace('"', '""')
        try:
            self._transport.describe(f'SELECT * FROM "{quoted}"')  # noqa: S608 - it is quoted
        except NotResident as error:
            return error
        except AccelError:
            pass  # there is none of that name
        names = self.tables()
        if not names:
            return UnknownTable(f"no dataset {name!r}; none is served yet")
        return UnknownTable(unknown_column(name, names).replace("column", "dataset"))

    def _frame(self, source: Scan | Text) -> DataFrame:
        columns = nodes.scan_columns(source)
        return DataFrame(self, View(source, tuple(Item(column.name, column) for column in columns)))

    # Running

    def fetch(self, compiled: Compiled, cap: int) -> tuple[pa.Table, Provenance]:
        """The whole answer, and where it came from.

        Raises:
            ResultTooLarge: it has more than `cap` rows.
            FallbackForbidden: it came from the OLAP engine, and the options forbid that.
            AccelError: as the gateway answered.
        """
        pins = self._pins_of(compiled)
        known = None if pins is None else self._cached(compiled, pins)
        if known is not None:
            return known
        started = time.perf_counter()
        with self._explaining(compiled):
            table, receipt = self._watched(compiled, pins).whole()
        milliseconds = (time.perf_counter() - started) * 1000
        _check_rows(table.num_rows, cap)
        provenance = from_receipt(receipt, compiled.sql, rows=table.num_rows, ms=milliseconds)
        self._note(compiled, provenance)
        if pins is not None:
            limit = self.options.cache_bytes
            self._cache.put(compiled.sql, pins, table, provenance, limit)
        return table, provenance

    def stream(self, compiled: Compiled, cap: int) -> Iterator[tuple[pa.Table, None]]:
        """The answer batch by batch, while it arrives.

        Raises:
            ResultTooLarge: the next batch would make more than `cap` rows.
        """
        query = self._watched(compiled, self._pins_of(compiled))
        rows, started = 0, time.perf_counter()
        with closing(query.batches()) as batches, self._explaining(compiled):
            for batch in batches:
                rows += batch.num_rows
                _check_rows(rows, cap)
                yield pa.Table.from_batches([batch]), None
        milliseconds = (time.perf_counter() - started) * 1000
        told = from_receipt(query.receipt(), compiled.sql, rows=rows, ms=milliseconds)
        self._note(compiled, told)

    def _pins_of(self, compiled: Compiled) -> Pins | None:
        """Epochs that the query is pinned to: those of the snapshot, and of what was asked before
        to make the SQL.

        Raises:
            EpochRetired: the two differ.
        """
        pins = self._snapshots.current()
        for dataset, epoch in compiled.pins:
            if pins is not None and pins.get(dataset, epoch) != epoch:
                raise EpochRetired(
                    f"the bins were made at epoch {epoch} of {dataset}, the snapshot reads "
                    f"{pins[dataset]}: make them inside it"
                )
        return {**(pins or {}), **dict(compiled.pins)} if compiled.pins else pins

    def _watched(self, compiled: Compiled, pins: Pins | None) -> Watched:
        name, headers = uuid.uuid4().hex, pin_headers(pins)
        if self.options.fallback == Fallback.FORBID:
            headers["x-accel-fallback"] = "forbid"
        timeout_ms = self.options.timeout_ms
        return Watched(
            lambda: self._transport.query(
                compiled.sql, timeout_ms=timeout_ms, headers=headers, name=name
            ),
            lambda: self._transport.cancel(name),
            progress_ms=self.options.progress_ms,
        )

    def receipts(self, last: int = 10) -> list[dict[str, Any]]:
        """The gateway's receipts of the newest queries of the user's tenant, newest first."""
        receipts: list[dict[str, Any]] = self._transport.action("accel.receipts", {"last": last})
        return receipts

    def explain(self, compiled: Compiled, cap: int) -> str:
        """The SQL, what it reads, its bound and the gateway's plan for it."""
        columns = ", ".join(f"{table}.{name}" for table, name in compiled.columns)
        bound = "one row" if compiled.is_single_row else f"at most {cap:,} rows, else an error"
        plan = self._transport.action("accel.explain", {"sql": compiled.sql})
        message = f"SQL      {compiled.sql}\nreads    {columns}\nbound    {bound}\n\n{plan}"
        return display.Text(message)

    def _note(self, compiled: Compiled, provenance: Provenance) -> None:
        self.last_query = provenance
        self._check_columns(compiled, provenance)
        if provenance.route != "olap":
            return
        self.fallbacks += 1
        match Fallback(self.options.fallback):
            case Fallback.FORBID:  # a gateway that does not know of it
                raise FallbackForbidden(
                    f"the answer came from the OLAP engine ({provenance.reason}); "
                    "options.fallback = 'allow' or 'warn' takes it"
                )
            case Fallback.WARN:
                read = "the snapshot that memory has" if provenance.is_pinned else "its newest data"
                display.notice(
                    f"answered by the OLAP engine, which read {read}, and not from memory: "
                    f"{provenance.reason}"
                )
            case Fallback.ALLOW:
                pass

    def _check_columns(self, compiled: Compiled, provenance: Provenance) -> None:
        """What SQL a frame compiles to depends on its sources' types, and an epoch may bring
        others: they are looked at again whenever an answer comes from another epoch than the one
        before, and compared with those that this very frame was made with. Columns that are new
        mean nothing to it.

        Raises:
            SchemaChanged: they are others.
        """
        epochs = dict(provenance.epochs)
        for source in compiled.sources:
            is_table = isinstance(source, Scan)
            name = source.table if isinstance(source, Scan) else source.sql
            at = epochs.get(name) if is_table else provenance.epochs
            if not at:
                continue
            seen = self._seen.get((is_table, name))
            if seen is None or seen[0] != at:
                seen = self._seen[is_table, name] = at, self._fields_now(source, compiled)
            _check_fields(source, seen[1])

    @contextmanager
    def _explaining(self, compiled: Compiled) -> Iterator[None]:
        """A query that was refused since a column that it reads is gone, or is of another type, is
        told so; one that is too long is told what makes it so.

        Raises:
            SchemaChanged: in place of the refusal.
        """
        try:
            yield
        except TextLimit as error:
            raise TextLimit(
                f"{error}; long lists, dicts and local frames belong into a dataset: merge with it"
            ) from error
        except InvalidQuery as error:
            for source in compiled.sources:
                try:
                    fields = self._fields_now(source, compiled)
                except AccelError:  # what was refused says more
                    continue
                try:
                    _check_fields(source, fields)
                except SchemaChanged as changed:
                    raise changed from error
            raise

    def _fields_now(self, source: Scan | Text, compiled: Compiled) -> tuple[Field, ...]:
        """As `compiled` finds them: an epoch that it is pinned to may be a retained one."""
        pins = self._pins_of(compiled)
        if isinstance(source, Text):
            return _fields(self._transport.describe(source.sql, pins))
        schema = self._transport.tables(source.table, pins).get(source.table)
        return () if schema is None else _fields(schema)

    # Snapshots

    @contextmanager
    def snapshot(self) -> Iterator[Mapping[str, int]]:
        """Every query inside reads the epochs that serve now, or fails. Queries of other threads
        do so too, unless they are in a snapshot of their own."""
        datasets = self._transport.action("accel.datasets", {})
        pins = {dataset["dataset"]: published_epoch(dataset) for dataset in datasets}
        try:
            with self._snapshots.opened(pins):
                yield dict(pins)
        finally:
            if not self._snapshots.is_any:
                self._cache.clear()

    def _cached(self, compiled: Compiled, pins: Pins) -> tuple[pa.Table, Provenance] | None:
        answer = self._cache.get(compiled.sql, pins)
        if answer is None:
            return None
        table, provenance = answer
        self.last_query = replace(provenance, is_cached=True, total_ms=0.0)
        return table, self.last_query

    # Its end

    def close(self) -> None:
        """End the connection."""
        self.is_closed = True
        self._transport.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _fields(schema: pa.Schema) -> tuple[Field, ...]:
    fields = []
    for field in schema:
        metadata = field.metadata or {}
        nulls = metadata.get(b"accel:nulls", b"")
        labels = enum_labels(metadata.get(b"ARROW:FLIGHT:SQL:TYPE_NAME", b"").decode())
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
                # What an epoch happens to hold may be other in the next one, while frames stay.
                may_null=field.nullable and nulls != b"never",
                has_missing={b"never": False, b"0": False, b"some": True}.get(nulls),
            )
        )
    return tuple(fields)


def _sort_by(schema: pa.Schema) -> tuple[str, ...]:
    names = (schema.metadata or {}).get(b"accel:sort_by", b"").decode()
    return tuple(names.split("\x1f")) if names else ()


def _is_same(one: Scan, other: Scan) -> bool:
    """Whether frames of `one` mean the same as those of `other`."""
    return one.sort_by == other.sort_by and [
        (field.name, field.dtype, field.may_nan, field.may_null) for field in one.fields
    ] == [(field.name, field.dtype, field.may_nan, field.may_null) for field in other.fields]


def _check_fields(source: Scan | Text, now: tuple[Field, ...]) -> None:
    """Refuse if SQL that was made for the columns of `source` may mean something else for those
    that it has `now`. All count, not only those that the SQL reads: it may leave out a condition
    since the type of its column decided it.

    Raises:
        SchemaChanged: says what changed, and what to do.
    """
    # Of columns with one name, which a query may have, the first is meant.
    kept = {field.name: field for field in reversed(now)}
    for name, old in {field.name: field for field in reversed(source.fields)}.items():
        new = kept.get(name)
        if new is None:
            change = f"{name!r} is gone"
        elif new.dtype != old.dtype:
            change = f"{name!r} was {_told(old)} and is {_told(new)}"
        elif (new.may_null and not old.may_null) or (new.may_nan and not old.may_nan):
            change = f"{name!r} may have missing values now"
        else:
            continue
        again = (
            f"session.table({source.table!r})"
            if isinstance(source, Scan)
            else f"session.sql({source.sql[:60]!r})"
        )
        what = source.table if isinstance(source, Scan) else "a query"
        raise SchemaChanged(
            f"the columns of {what} changed ({change}): make the frame again from {again}"
        )


def _told(field: Field) -> str:
    if field.dtype.categories:
        return abbreviated(enum_type(map(str, field.dtype.categories)))
    zone = f" in {field.dtype.zone}" if field.dtype.kind is dtypes.Kind.TIMESTAMPTZ else ""
    return f"{field.dtype.sql}{zone}{' (nullable)' if field.dtype.has_na else ''}"


def _check_rows(rows: int, cap: int) -> None:
    if rows > cap:
        raise ResultTooLarge(
            f"the answer has more than max_rows={cap:,} rows: aggregate (groupby, agg), filter, "
            "or take a part (.head(n), .nlargest(n, column)); session.options.max_rows = n raises "
            "the limit"
        )
