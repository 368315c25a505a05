"""The gate assembles the tree of a translation, without parsing the statement's names or values."""

from __future__ import annotations

import re
from typing import Any

import duckdb
import pytest
from assembled_trees import checked_assemble
from marked_constructs import unmarked
from postgres_oracle import cases, query
from postgres_world import KINDS

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from accel_dask.sql.compose import Composed
from accel_dask.sql.frontends.duckdb import assemble, patterns
from accel_dask.sql.frontends.postgres.settings import initial_settings
from accel_dask.sql.frontends.postgres.translate.context import Context, Parameters
from accel_dask.sql.frontends.postgres.translator import PostgresTranslator

PRINCIPAL = Principal(user="ann", tenant=TenantId("acme"), roles=("admin",))
NAME_OR_DATE = re.compile(r"""(?<!\$\.)"\w+"|'202\d-""")
"""Matches a quoted name outside a JSON path, or one of the cases' dates."""
INTERPRETED = re.compile(r"\)\[|strptime\(")


@pytest.mark.parametrize(
    ("section", "zone"),
    [("same", "UTC"), ("analysts", "UTC"), ("fast paths", "UTC"), ("in every zone", "Asia/Tokyo")],
)
def test_translation_assembles_from_patterns_without_names(
    section: str, zone: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with duckdb.connect() as engine:
        described = engine.execute(KINDS).sql("DESCRIBE kinds").fetchall()
    columns = [Column(name=name, type=kind) for name, kind, *_ in described]
    syntax = set[str]()

    def compiled(position: patterns.Position, pieces: patterns.Syntax, length: int) -> Any:
        syntax.add("".join(piece if isinstance(piece, str) else "?" for piece in pieces))
        return patterns.compiled(position, pieces, length)

    monkeypatch.setattr(assemble, "compiled", compiled)
    for case in cases(section)[::2]:
        context = Context(
            principal=PRINCIPAL,
            settings={**initial_settings(PRINCIPAL), "timezone": zone},
            process_id=lambda: 1,
            parameters=Parameters([], ()),
            columns_of=lambda _: columns,
        )
        translation = PostgresTranslator().translate(query(case), context)
        assert isinstance(translation.sql, Composed), case
        assert translation.reads_catalog or checked_assemble(translation.sql), case
        assert not [*unmarked(translation.sql)], case
    assert syntax
    assert not [one for one in syntax if NAME_OR_DATE.search(one) and not INTERPRETED.search(one)]
