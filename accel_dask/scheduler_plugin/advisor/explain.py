"""Explains to operators which automatic rollups exist, and why.

The report omits measures and the constants in dimensions, because those come from users' queries.
The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from accel_dask.model.datasets.rollup import is_expression
from accel_dask.model.rollup_workload import RollupLedger
from accel_dask.sql.lexer.redaction import without_literals


@dataclass(frozen=True, slots=True, kw_only=True)
class AutomaticRollupRow:
    """One automatic rollup."""

    dataset: str
    """The dataset, as `tenant.name`."""
    rollup: str
    dimensions: tuple[str, ...]
    measures: int
    """The number of stored measures."""
    is_built: bool
    fraction: float
    """The rollup's row count divided by the dataset's row count.

    `fraction` and `bytes` are estimates until the rollup is built.
    """
    bytes: int
    saved_seconds: float
    """The CPU time that this rollup has saved for recent queries."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RollupDecisionRow:
    """The creation or removal of an automatic rollup."""

    dataset: str
    rollup: str
    since_seconds: float
    because: str


@dataclass(frozen=True, slots=True, kw_only=True)
class RollupReport:
    """The automatic rollups of some datasets, and the most recent decisions about them."""

    automatic_rollups: tuple[AutomaticRollupRow, ...]
    rollup_decisions: tuple[RollupDecisionRow, ...]
    rollup_notes: dict[str, str]
    """For each dataset, the reason why no more rollups are being created."""


def explain_rollups(ledgers: Iterable[RollupLedger], now_ns: int) -> RollupReport:
    """Return a report of the automatic rollups in `ledgers`."""
    ordered = sorted(ledgers, key=lambda ledger: ledger.dataset_id)
    return RollupReport(
        automatic_rollups=tuple(
            AutomaticRollupRow(
                dataset=str(ledger.dataset_id),
                rollup=one.rollup.name,
                dimensions=tuple(
                    without_literals(text) if is_expression(text) else text
                    for text in one.rollup.dimensions
                ),
                measures=len(one.rollup.measures),
                is_built=one.is_built,
                fraction=one.fraction,
                bytes=one.bytes,
                saved_seconds=one.saved_ms / 1000,
            )
            for ledger in ordered
            for one in ledger.chosen
        ),
        rollup_decisions=tuple(
            RollupDecisionRow(
                dataset=str(ledger.dataset_id),
                rollup=decision.rollup,
                since_seconds=max(0.0, (now_ns - decision.at_ns) / 1e9),
                because=decision.because,
            )
            for ledger in ordered
            for decision in reversed(ledger.decisions)
        ),
        rollup_notes={str(ledger.dataset_id): ledger.note for ledger in ordered},
    )
