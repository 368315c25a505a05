"""What one translation is told, and what it finds out on its way."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from accel_dask.errors import TextLimit
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.principal import Principal
from accel_dask.sql_dialects.postgres.settings import Settings
from accel_dask.sql_dialects.postgres.types import PgType

_MAX_WORK: Final = 8_000_000
"""Characters of all pieces that are written, each counted again in those around it."""


@dataclass(frozen=True, slots=True)
class Parameters:
    """`$1`, `$2`, ..."""

    kinds: list[PgType]
    """Those that are unknown or missing are filled in from where they are used."""
    texts: Sequence[str | None] | None = None
    """None: the statement is only described."""


@dataclass(slots=True, kw_only=True)
class Context:
    """Used for one statement."""

    principal: Principal
    settings: Settings
    process_id: int
    columns_of: Callable[[str], Sequence[Column]]
    """Of the tenant's dataset with that name; raises AccelError if there is none."""
    parameters: Parameters
    check: Callable[[], None] = lambda: None
    """Raises AccelError if the translation is to stop."""
    datasets: dict[str, Sequence[Column]] = field(default_factory=dict)
    """Those that the statement reads."""
    reads_catalog: bool = False
    _aliases: int = 0
    _work: int = 0

    @property
    def zone(self) -> str:
        return self.settings["timezone"]

    def new_alias(self) -> str:
        """The engine takes `a` and `"A"` for one name, so it gets none of the client's."""
        self._aliases += 1
        return f"_t{self._aliases}"

    def spend(self, characters: int) -> None:
        """
        Raises:
            TextLimit: the translation has grown too large.
            AccelError: as `check`.
        """
        self.check()
        self._work += characters
        if self._work > _MAX_WORK:
            raise TextLimit(
                "the statement grows too large in the engine's SQL; name its parts in WITH"
            )
