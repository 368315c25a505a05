"""The checks that a new epoch must pass before it is served, and the reports of their outcome."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from accel_dask.model.ids import DatasetId, EpochNumber

MAX_CHECKS: Final = 32
"""The maximum number of declared checks of a dataset."""
MAX_CHECK_CHARACTERS: Final = 1000
REJECTION_REMEDY: Final = "Correct the source and publish again"
"""The start of the last sentence in the reason of a rejected epoch."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EpochChecks:
    """The checks of one epoch, as they were decided when its publish was planned."""

    declared: tuple[str, ...] = ()
    """The conditions that a gateway evaluates. See `Dataset.checks`."""
    has_defaults: bool = False
    """Whether the master applies the default checks."""
    is_forced: bool = False
    """Whether a failed default check only adds a notice. A forced epoch has no declared checks."""
    delays_permissions: bool = False
    """Whether a rejection keeps outdated permissions in use."""
    settings: str = ""
    """A hash of the settings from which the other fields were derived."""


@dataclass(frozen=True, slots=True)
class CheckValue:
    """The value that the argument of a call of `previous` has in one epoch."""

    expression: str
    value: str | None
    """The value as a string, or None for NULL."""
    type: str


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckReport:
    """The outcome of an epoch's declared checks, which a gateway reports in its record."""

    dataset: DatasetId
    epoch: EpochNumber
    failures: tuple[str, ...] = ()
    """A description of each failed check, with the values of its aggregates."""
    values: tuple[CheckValue, ...] = ()
    """See `Epoch.check_values`."""
    is_temporary: bool = False
    """Whether all failures have transient causes, such as a lost executor or a timeout."""
