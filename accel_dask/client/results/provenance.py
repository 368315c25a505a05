"""The provenance of a result: where its query ran, and which data it read.

This information comes from the *receipt*, a record that the gateway sends with each result.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any, Final


@dataclass(frozen=True, slots=True, kw_only=True)
class UsedDataset:
    """The epoch and the shards that a query read from one dataset."""

    dataset: str
    epoch: int
    snapshot: str = ""
    shards: int = 0
    total_shards: int = 0
    same_rows_as: int | None = None
    """The published epoch that has the same rows as `epoch`.

    This field is set only if `epoch` was not published itself, but was created by merging the
    shards of a published epoch.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class Provenance:
    """A record of where and how one query ran."""

    sql: str
    query_id: str = ""
    route: str = ""
    """Where the query ran: `hot` (memory), `cold` (source files) or `olap` (a fallback engine)."""
    reason: str = ""
    """Why the query ran on the fallback engine."""
    fallback: str = ""
    """Why the query used a fallback engine, or an empty string if it used none.

    The reasons are `miss` (the data was not in memory), `breach` (the query exceeded a limit),
    `overload` (it would have waited too long), `error` (no executor responded) and `policy` (all
    queries go to the fallback engine).
    """
    engine: str = ""
    is_pinned: bool | None = None
    """Whether the fallback engine read the same snapshot that accel-dask serves.

    The value is None if the query did not run on a fallback engine.
    """
    datasets: tuple[UsedDataset, ...] = ()
    rows: int = 0
    server_ms: float = 0.0
    total_ms: float = 0.0
    """The duration of the query as measured by the client."""
    is_cached: bool = False
    """Whether the result came from the session's own cache, without a call to the gateway."""
    reuse: str = ""
    """How the gateway produced the result: `hit` (from its result cache), `rollup` or `scan`."""
    not_reused: str = ""
    """Why the result did not come from the gateway's result cache or a rollup."""
    saved_cpu_ms: float = 0.0
    """For a cache hit, the CPU time of the query that originally computed the result."""
    resume_ms: float = 0.0
    """How long the query waited for the tenant's suspended executors to resume."""

    @property
    def epochs(self) -> tuple[tuple[str, int], ...]:
        """The name and epoch of each dataset that the query read."""
        return tuple((used.dataset, used.epoch) for used in self.datasets)

    def as_dict(self) -> dict[str, Any]:
        """Return the fields as plain values, for a pandas object's `attrs`."""
        return asdict(self)

    def line(self) -> str:
        """Return a one-line summary for display."""
        used = ", ".join(f"{dataset.dataset}@{dataset.epoch}" for dataset in self.datasets)
        shards = sum(dataset.shards for dataset in self.datasets)
        total = sum(dataset.total_shards for dataset in self.datasets)
        where = "cached result" if self.is_cached else self._origin()
        parts = [where, self._engine_note(), used, f"{shards} of {total} shards" if total else ""]
        if self.is_cached:
            return " · ".join(part for part in parts if part)
        parts.append(f"{self.total_ms:.1f} ms ({self.server_ms:.1f} at the server)")
        if self.resume_ms:
            parts.append(f"{self.resume_ms:.0f} ms to resume the executor")
        return " · ".join(part for part in parts if part)

    def _origin(self) -> str:
        if self.reuse == "hit":
            return "from the result cache"
        origin = _ROUTE_DESCRIPTIONS.get(self.route, self.route)
        return f"{origin}, using a rollup" if self.reuse == "rollup" else origin

    def _engine_note(self) -> str:
        if not self.fallback:
            return ""
        pinned = "same snapshot" if self.is_pinned else "latest data"
        return f"{self.fallback}, {pinned}"


_ROUTE_DESCRIPTIONS: Final = {
    "hot": "from memory",
    "cold": "from the source's files",
    "hot+cold": "from memory and the source's files",
    "olap": "from the fallback engine",
    "": "from the gateway",
}


def published_epoch(dataset_info: Mapping[str, Any]) -> int:
    """Return the number of the epoch that the dataset's last publish created.

    `dataset_info` is the gateway's description of the dataset. The current epoch can be newer than
    the published one, because merging shards creates a new epoch with the same rows. A query that
    requests the published epoch still works after such a merge.
    """
    return int(dataset_info.get("same_rows_as") or dataset_info["epoch"])


def from_receipt(receipt: Mapping[str, Any], sql: str, *, rows: int, ms: float) -> Provenance:
    """Build the provenance from a gateway's receipt, ignoring unknown fields."""
    names = ("dataset", "epoch", "snapshot", "shards", "total_shards", "same_rows_as")
    datasets = tuple(
        UsedDataset(**{name: dataset[name] for name in names if name in dataset})
        for dataset in receipt.get("datasets", ())
    )
    return Provenance(
        sql=sql,
        query_id=str(receipt.get("query_id", "")),
        route=str(receipt.get("route", "")),
        reason=str(receipt.get("reason", "")),
        fallback=str(receipt.get("fallback", "")),
        engine=str(receipt.get("engine", "")),
        is_pinned=receipt.get("is_pinned"),
        reuse=str(receipt.get("reuse", "")),
        not_reused=str(receipt.get("not_reused", "")),
        saved_cpu_ms=float(receipt.get("saved_cpu_ms", 0.0)),
        resume_ms=float(receipt.get("resume_ms", 0.0)),
        datasets=datasets,
        rows=rows,
        server_ms=float(receipt.get("total_ms", 0.0)),
        total_ms=round(ms, 3),
    )
