"""Each statement in `plans/*.txt` has the plan or error that follows it.

`make plans` rewrites the files. `plans/README.md` describes their format.
"""

from __future__ import annotations

import difflib
import os
import re
import textwrap
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import duckdb
import pytest
from planner_spread_world import ACME
from planning_gateway import ADMIN, PlanningGateway, planning_gateway

from accel_dask.errors import AccelError
from accel_dask.model.access.roles import Grant, Mask, Role, SqlView, TenantAccess
from accel_dask.model.datasets.rollup import rollup_key, rollup_table
from accel_dask.model.principal import Principal
from accel_dask.model.serving.rollups import rollup_shard_id
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.pipeline import explain
from accel_dask.query_planner.plan import QueryPlan

FILES = sorted((Path(__file__).parent / "plans").glob("*.txt"))
CASE = re.compile(r"(?:#.*\n)*(?P<dialect>\w+)(?: as (?P<role>\w+))?\n(?P<sql>(?s:.+))")
NOISE = re.compile(
    r"^(tenant|limits:|plan: rollup|plan: hot:) .*\n"
    r"|@7( \(snapshot None\))?|\bacme\.| \(hot\)|, \d+ bytes of source files",
    re.MULTILINE,
)
SHARD = re.compile(r'"s_(\w{32})"\."main"\."\w+"')
SHARD_UNION = re.compile(
    r'\(SELECT ((?:"[^"]+"(?:, )?)+|\*) FROM \S+#\d(?: UNION ALL SELECT \1 FROM \S+#\d)+\)'
)


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_plans_equal_those_in_the_file(path: Path) -> None:
    expected = path.read_text(encoding="utf-8")
    header, *cases = expected.strip().split("\n\n")
    catalog = tomllib.loads(header)
    with planning_gateway(
        catalog["hosts"],
        catalog.get("rollups", {}),
        access_of(catalog),
        Quota(**catalog.get("quota", {})),
    ) as gateway:
        found = "\n\n".join([header, *(planned(gateway, case) for case in cases)]) + "\n"
    if os.environ.get("ACCEL_REWRITE_PLANS"):
        path.write_text(found, encoding="utf-8")
    elif found != expected:
        lines = difflib.unified_diff(
            expected.splitlines(), found.splitlines(), str(path), "planned", n=8, lineterm=""
        )
        advice = "If these changes are intended, run `make plans`."
        pytest.fail("\n".join([*lines, advice]), pytrace=False)


def access_of(catalog: dict[str, Any]) -> TenantAccess:
    def grant(fields: dict[str, Any]) -> Grant:
        return Grant(
            table=fields["table"],
            where=fields.get("where"),
            columns=tuple(fields.get("columns", ())) or None,
            masks=tuple(Mask(column=c, expression=e) for c, e in fields.get("masks", {}).items()),
        )

    roles, views = catalog.get("roles", {}), catalog.get("views", {})
    return TenantAccess.of(
        (Role(tenant=ACME, name=name, grants=tuple(map(grant, roles[name]))) for name in roles),
        (SqlView(tenant=ACME, name=name, sql=sql) for name, sql in views.items()),
    )


def planned(gateway: PlanningGateway, case: str) -> str:
    """Return the text of a case with the current plan of its statement."""
    statement = case.partition("\n----")[0]
    match = CASE.fullmatch(statement)
    assert match, f"A case must have a dialect and a statement:\n{case}"
    user = ADMIN
    if role := match["role"]:
        user = Principal(user="ann", tenant=ACME, roles=(role,), claims=(("region", ("east",)),))
    try:
        plan = gateway.plan(match["sql"], match["dialect"], user)
    except AccelError as error:
        lines = [f"error {error.code}: {error}"]
    else:
        lines = readable(gateway, plan).splitlines()
        lines += [] if plan.parameters else [outcome(gateway, plan)]
    return "\n".join([statement, "----", *(part for line in lines for part in wrapped(line))])


def outcome(gateway: PlanningGateway, plan: QueryPlan) -> str:
    """Run the plan, so that a file cannot record SQL that DuckDB rejects without showing it."""
    try:
        return f"result rows: {len(gateway.world.relation(plan))}"
    except duckdb.Error as error:
        return f"fails in DuckDB: {str(error).splitlines()[0]}"


def readable(gateway: PlanningGateway, plan: QueryPlan) -> str:
    """Return the output of EXPLAIN without the constant parts, and with short names for shards."""
    names = dict(shard_names(gateway))

    def listed(union: re.Match[str]) -> str:
        shards = ", ".join(re.findall(r"FROM (\S+#\d)", union[0]))
        return "{" + shards + ": " + union[1].replace('"', "") + "}"

    text = SHARD.sub(lambda shard: names[shard[1]], explain(plan))
    return NOISE.sub("", SHARD_UNION.sub(listed, text))


def shard_names(gateway: PlanningGateway) -> Iterator[tuple[str, str]]:
    for dataset, route in gateway.world.context.routing.datasets.items():
        for number, shard in enumerate(route.shards, 1):
            yield shard.shard_id, f"{dataset.name}#{number}"
            for rollup in route.rollups:
                key = rollup_key(rollup_table(dataset, rollup, route.columns))
                yield rollup_shard_id(shard.shard_id, key), f"{rollup.name}#{number}"


def wrapped(line: str) -> list[str]:
    indent = " " * (len(line) - len(line.lstrip()) + 2)
    return textwrap.wrap(
        line, 100, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False
    )
