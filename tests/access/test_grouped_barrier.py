"""A barrier after a grouped subquery keeps outer conditions away from hidden rows in every plan."""

from __future__ import annotations

import pytest
from planner_spread_world import ACME
from planning_gateway import planning_gateway

from accel_dask.model.access.roles import Grant, Role, TenantAccess
from accel_dask.model.principal import Principal

ANN = Principal(user="ann", tenant=ACME, roles=("notes",))
POLICY = "upper(note) IN (SELECT 'NOTE ' || p.product FROM products p WHERE p.product = 1)"
"""This policy becomes a join, and other conditions can be evaluated before a join."""
FAILS_IF_HIDDEN = "CAST(replace(k, 'note 1', '0') AS INTEGER) = 0"
GROUPED = "SELECT note AS k, count(*) AS n FROM sales GROUP BY note"


@pytest.mark.parametrize("rollups", [[], ["notes: sold, note; count(*)"]])
@pytest.mark.parametrize("hosts", [1, 2])
def test_outer_condition_sees_only_visible_groups(hosts: int, rollups: list[str]) -> None:
    role = Role(tenant=ACME, name="notes", grants=(Grant(table="sales", where=POLICY),))
    with planning_gateway(hosts, {"sales": rollups}, TenantAccess.of([role], [])) as gateway:
        expected = gateway.world.expected(f"FROM ({GROUPED}) WHERE k = 'note 1'").rows
        for sql in (
            f"SELECT k, n FROM ({GROUPED}) s WHERE {FAILS_IF_HIDDEN}",
            f"WITH s AS ({GROUPED} ORDER BY n) SELECT k, n FROM s WHERE {FAILS_IF_HIDDEN}",
            f"SELECT k, n FROM range(1) r(i) JOIN ({GROUPED}) s ON {FAILS_IF_HIDDEN} AND i < n",
            f"SELECT k, n FROM ({GROUPED}) s WHERE {FAILS_IF_HIDDEN} GROUP BY k, n",
        ):
            plan = gateway.plan(sql, user=ANN)
            assert gateway.world.run(plan).rows == expected, sql
            assert bool(plan.datasets[-1].rollup) == bool(rollups), sql
            # DuckDB does not always move a condition, so check the SQL as well.
            (fragment,) = plan.fragments
            grouped, _, outer = fragment.sql.partition("OFFSET 0")
            parts = [part.sql for source in fragment.inputs for part in source.parts]
            assert "replace(" in outer, fragment.sql
            assert not any("replace(" in one for one in (grouped, *parts)), sql
