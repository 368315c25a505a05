"""The messages that a loader process sends to the host agent.

The agent imports this module, so it must not import DuckDB.
"""

from __future__ import annotations

from dataclasses import dataclass

from accel_dask.model.datasets.load_plan import ShardManifest, Split


@dataclass(frozen=True, slots=True, kw_only=True)
class LoaderError:
    code: str
    message: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LoaderProgress:
    """The progress of a load that downloads from an object store."""

    fetched_bytes: int = 0
    waits_for: str = ""
    """The reason why the load is waiting, or an empty string if it is progressing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RollupOutcome:
    """The result of building one rollup file. Exactly one field is set."""

    ok: ShardManifest | None = None
    error: LoaderError | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class LoaderResult:
    """One line of a loader's output. Exactly one field is set.

    The last line has `ok`, `rollups`, `split` or `error`, and earlier lines have `progress`.
    """

    ok: ShardManifest | None = None
    error: LoaderError | None = None
    progress: LoaderProgress | None = None
    rollups: tuple[RollupOutcome, ...] = ()
    split: Split | None = None
