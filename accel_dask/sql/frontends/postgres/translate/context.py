"""The inputs of one translation, and the state that it accumulates."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Final

from accel_dask.errors import TextLimit
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.principal import Principal
from accel_dask.sql.frontends.postgres.settings import Settings
from accel_dask.sql.frontends.postgres.types import PgType

_MAX_WORK: Final = 8_000_000
"""The maximum number of SQL characters that one translation can generate.

A subexpression counts once for itself and again for each enclosing expression.
"""


@dataclass(frozen=True, slots=True)
class Parameters:
    """The parameters of a statement (`$1`, `$2`, ...)."""

    kinds: list[PgType]
    """The parameter types. Unknown or missing types are inferred from how the query uses them."""
    text_values: Sequence[str | None] | None = None
    """The parameter values in text format, or None if the statement is only being described."""


@dataclass
class SchemaName:
    """Decides under which name a statement sees the tenant's schema.

    `public` is an alias of that schema. If the catalog listed both names, tools would show every
    table twice. A statement therefore sees the schema under the name that it asks for.
    """

    tenant: str = ""
    strings: Callable[[], Iterable[str]] = tuple
    """Returns the values of the statement's string literals and parameters, in order."""

    @cached_property
    def is_public(self) -> bool:
        """Whether the strings mention `public`, and do so before they mention the tenant."""
        if "public" not in (values := " ".join(self.strings())):  # the common case
            return False
        first = re.search(rf"\b(public|{re.escape(self.tenant)})\b", values)
        return first is not None and first[1] == "public"


@dataclass(slots=True, kw_only=True)
class Context:
    """The session information and the working state for translating one statement."""

    principal: Principal
    settings: Settings
    process_id: Callable[[], int]
    """Returns the session's ID. The caller thus learns that a translation depends on it."""
    columns_of: Callable[[str], Sequence[Column]]
    """A function that returns a dataset's columns, given the dataset's name.

    It raises AccelError if the tenant has no such dataset.
    """
    parameters: Parameters
    check: Callable[[], None] = lambda: None
    """Raises AccelError if the translation must stop."""
    schema_name: SchemaName = field(default_factory=SchemaName)
    datasets: dict[str, Sequence[Column]] = field(default_factory=dict)
    """The columns of each dataset that the statement reads, by dataset name."""
    reads_catalog: bool = False
    system_tables: set[str] = field(default_factory=set)
    defer: Callable[[int, Any], Any] | None = None
    """Returns the `Value` for a marker of the translation cache, given its index and `Scope`."""
    _aliases: int = 0
    _work: int = 0

    @property
    def zone(self) -> str:
        return self.settings["timezone"]

    @property
    def has_aliases(self) -> bool:
        return self._aliases > 0

    def new_alias(self) -> str:
        """Return a new, unique table alias.

        The generated SQL never uses the client's aliases. PostgreSQL distinguishes `a` from `"A"`,
        but DuckDB would treat them as the same name.
        """
        self._aliases += 1
        return f"_t{self._aliases}"

    def spend(self, characters: int) -> None:
        """Count `characters` against the size limit of the translation.

        Raises:
            TextLimit: If the translation exceeds the limit.
            AccelError: If `check` stops the translation.
        """
        self.check()
        self._work += characters
        if self._work > _MAX_WORK:
            raise TextLimit(
                "The statement is too large to translate. Move repeated or deeply nested "
                "expressions into a WITH clause."
            )
