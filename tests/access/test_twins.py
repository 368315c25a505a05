"""Generated requests get the same response from two tenants that differ only in hidden data.

`test_hidden_data.py` covers each way of reading data with a few statements. This file covers many
statements, valid and invalid, on tables to which every rewrite of the planner applies.
ACCEL_TWINS_SEED selects other requests.
"""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import duckdb
import httpx
import psycopg
import pyarrow as pa
import pytest
from access_site import FAILURES, AccessSite, schema_text, token_of
from batches import sample_size
from executor_builders import TENANT
from http_world import client_of
from twin_requests import PROTOCOLS, Request, request_of
from twin_sites import Twins, twin_sites

from accel_dask import query_planner
from accel_dask import sql as compiler
from accel_dask.errors import GatherLimit, InvalidQuery, ScanLimit
from accel_dask.model.member import WireProtocol
from accel_dask.query_planner.pipeline import explain
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.query_planner.rollup import eager
from flightsql_gateway.pipeline import record
from flightsql_gateway.pipeline.pipeline import Pipeline
from flightsql_gateway.pipeline.planning import Planner
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.sharing import pages

# The first test also pays for the fixture, which takes more than a minute on a slow machine.
pytestmark = [pytest.mark.property, pytest.mark.timeout(600)]

SEED = int(os.environ.get("ACCEL_TWINS_SEED", "1"))
REWRITES = {
    "rewrites/clock: constants for the clock": r"day < CAST\('20[^']+' AS TIMESTAMP\)",
    "rewrites/session: session values": r"'acme' AS VARCHAR\) AS u",
    "rewrites/inlining: the condition of a subquery": r'"wrapped"\."fee" > ',
    "rewrites/pull_up: a subquery that is pulled up": r'max\("wrapped"\."region"\)',
    "rewrites/pull_up: a join without parentheses": r"enclosed USING \(ward\) WHERE",
    "regrouping: partial aggregates of a union": r"AS accel_parts",
    "rewrites/constant_columns: a time from a CTE": r"> \(DATE '2000-01-01'\)",
    "rewrites/implied_periods: the bounds of a list": r"<= CAST\('2026-03-09' AS DATE\)",
    "rewrites/min_max: a maximum from statistics": r"min or max is read from statistics",
    "rewrites/unique_counts: a count of a key": r"count needs no DISTINCT",
    "rewrites/optional_filters: a filter that is off": r"AND \(true\)",
    "rewrites/session_zone: the session's time zone": r"Asia/Tokyo",
    "bind/scopes: names without the tenant": r" visits\.fee > ",
    "rewrites/enum_order: casts to an ENUM": r"CAST\('\w+' AS ENUM",
    "prune: pruned shards": r"reads [123] of [234] shards",
    "rollup/match: a rollup": r"plan: rollup daily",
    "rollup/stars: the attributes of a joined table": r'"wards\[ward = ward\]"',
    "filters: a filter on an attribute": r'"wards\[ward = ward\]\.name" <> ',
    "rollup/computed: an expression as a dimension": r'\."rollup:#',
    "rollup/first_values: the first row of each group": r'\."rollup:first\(',
    "select_lists: an unread column": r'0 AS "region"',
    "rollup/eager: rows that are grouped before a left join": r'AS "accel_m0"',
    "rollup/periods: partial time buckets": r"partial time bucket",
    "rewrites/duckdb_workarounds: date_trunc": r"date_trunc is hidden",
    "rewrites/duckdb_workarounds: date_part": r"date_part is replaced",
    "rewrites/duckdb_workarounds: averages of dates": r"avg\(day::TIMESTAMP\)",
    "series: a limit on a series": r"if\(EXISTS \(FROM range",
    "physical: several shards": r"UNION ALL SELECT .* FROM \"?s_",
    "route: cold shards": r"of them cold",
    "distribute/period_literals: a typed limit": r"[ (]day [<>]=? CAST\('20[^']+' AS DATE\)",
    "distribute/ranges: a bitmap": r"bitstring_agg",
    "distribute/ranges: a hint for a time zone": r"' = '' THEN NULL ELSE timezone",
    "percentiles: a repeated percentile": r'invoke\(lambda "accel:\d',
    "distribute/quantiles: a row of a sorted list": r"TRY_CAST\(log\(",
    "distribute/sorts: a window without NULLS FIRST": r"ORDER BY id DESC\) AS newest",
    "distribute/ties: a filter for the first rows": r"ORDER BY 1 DESC LIMIT \d+\) OR",
    "distribute/latest_rows: a probe for the latest rows": r"to_microseconds\(\d+::BIGINT",
    "distribute/merge: partial results": r"partial results of",
    "distribute/two_phase: partial aggregates": r"AS accel_p\d",
    "distribute/items: merged result columns": r"accel_p\d",
    "distribute/disjoint: groups that lie on one executor": r"complete results of",
    "distribute/exchanges: gathered rows": r"rows of acme\.spread",
    "distribute/computed: a subquery for all executors": r"step input_\d+: a subquery",
    "rewrites/aliases: an alias in WHERE": r"WHERE \(fee \+ 1\) > ",
    "distribute/limits: a limit without an order": r"complete after any",
    "distribute/samples: a distributed sample": r"random\(\) AS sample_",
    "distribute/summaries: SUMMARIZE as aggregates": r"AS summarized",
    "distribute/set_orders: the order of a union": r"UNION ALL .* ORDER BY 1$",
    "frontends/duckdb/implicit_names: preserved column names": r'AS "(count|max|sum|min)\(',
    "access: a merged policy": r"WHERE +\(\"t\"\.\"clinic\" = 1\)",
    "access: a guard": r"IS NOT TRUE THEN false WHEN",
    "access: a barrier": r"OFFSET 0\)",
}
"""A pattern that shows in a plan that a rewrite was applied, by "module: description"."""
_VARYING = re.compile(r"\b[0-9a-f]{32}\b|\d{4}-\d\d-\d\dT[\d:]{8}Z")
"""Matches query IDs, result versions and the times at which data was published."""
_DURATION = re.compile(r"(?<=Execution Time: )[\d.]+")


@pytest.fixture(scope="module")
def twins(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Twins]:
    with (
        twin_sites(tmp_path_factory.mktemp("twins")) as made,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setattr(eager, "_JOIN", eager._Cost(1000, 4))  # A policy leaves too few rows.
        yield made


@dataclass(frozen=True)
class Response:
    shown: str
    """Everything that the user receives, except for the order of the rows."""
    rows: pa.Table | None = field(default=None, compare=False)
    """The rows, if the protocol returned them in Arrow's format."""
    is_error: bool = False


def respond(site: AccessSite, client: httpx.Client, request: Request) -> Response:
    try:
        if request.protocol == "http":
            return respond_over_http(client, request.sql)
        if request.protocol == "flight":
            table = site.table(request.user, request.sql, {"x-accel-time-zone": request.time_zone})
            return Response(f"{schema_text(table.schema)} {printed(table)}", table)
        columns, rows = site.result(request.user, request.sql, request.protocol)
        return Response(f"{columns} {_timeless(rows)}")
    except FAILURES as error:
        state = getattr(error, "sqlstate", "")
        return Response(_VARYING.sub("*", f"{type(error)} {state} {error}"), is_error=True)


def respond_over_http(client: httpx.Client, sql: str) -> Response:
    accept = {"accept": "application/vnd.apache.arrow.stream"}
    response = client.post("/v1/query", json={"sql": sql}, headers=accept)
    headers = {name: response.headers[name] for name in response.headers}
    for name in ("date", "content-length", "transfer-encoding"):
        headers.pop(name, None)
    head = _VARYING.sub("*", f"{response.status_code} {headers}")
    if response.is_error:
        return Response(f"{head} {_VARYING.sub('*', response.text)}", is_error=True)
    table = pa.ipc.open_stream(response.content).read_all()
    return Response(f"{head} {schema_text(table.schema)} {printed(table)}", table)


def printed(table: pa.Table) -> list[str]:
    return _timeless(zip(*(column.to_pylist() for column in table.columns), strict=True))


def _timeless(rows: Iterable[object]) -> list[str]:
    return sorted(_DURATION.sub("*", repr(row)) for row in rows)


def differs_from_oracle(oracle: duckdb.DuckDBPyConnection, sql: str, response: Response) -> str:
    try:
        expected = oracle.sql(sql).to_arrow_table()
    except duckdb.Error as error:
        # Whether an error at run time occurs depends on the order of evaluation.
        is_certain = isinstance(error, duckdb.BinderException | duckdb.CatalogException)
        return f"DuckDB fails: {error}" if is_certain and not response.is_error else ""
    if response.rows is None:
        return f"DuckDB succeeds, but we return {response.shown}"
    same = expected.cast(
        pa.schema(map(pa.field, expected.column_names, response.rows.schema.types, strict=False))
    )
    return "" if printed(same) == printed(response.rows) else f"DuckDB returns {printed(same)[:5]}"


@dataclass
class Findings:
    differences: list[str] = field(default_factory=list)
    """The requests to which the twins responded differently."""
    mistakes: list[str] = field(default_factory=list)
    """The requests whose response differs from DuckDB's on the visible data."""
    outcomes: Counter[tuple[str, bool]] = field(default_factory=Counter)
    """The number of requests by protocol, and by whether they failed."""
    rewrites: set[tuple[str, int]] = field(default_factory=set)
    """The rewrites that were applied to restricted statements, and the side that applied them."""


def compare(twins: Twins, requests: Iterable[Request]) -> Findings:
    findings, plan, clients = Findings(), Planner.plan, {}
    sides = {site.app.routing: side for side, site in enumerate(twins.sites)}

    def observed(planner: Planner, query: Query, *more: Any, **named: Any) -> QueryPlan:
        made, side = plan(planner, query, *more, **named), sides[planner.routing]
        if query.is_protected:
            missing = (name for name in REWRITES if (name, side) not in findings.rewrites)
            text = explain(made)
            applied = [name for name in missing if re.search(REWRITES[name], text, re.MULTILINE)]
            findings.rewrites.update((name, side) for name in applied)
        return made

    with ExitStack() as stack:
        stack.enter_context(pytest.MonkeyPatch.context()).setattr(Planner, "plan", observed)
        for request in requests:
            responses = []
            for site in twins.sites:
                if (key := (site.url, request.user)) not in clients:
                    client = client_of(site.app.urls[WireProtocol.HTTP], token_of(request.user))
                    clients[key] = stack.enter_context(client)
                responses.append(respond(site, clients[key], request))
            one, other = responses
            findings.outcomes[request.protocol, one.is_error] += 1
            if one != other:
                findings.differences.append(f"{request}\n  {one.shown:.900}\n  {other.shown:.900}")
            elif request.has_oracle and (
                mistake := differs_from_oracle(twins.oracle, request.sql, one)
            ):
                findings.mistakes.append(f"{request}\n  {mistake:.600}\n  {one.shown[-300:]}")
    return findings


def generated(numbers: range) -> list[Request]:
    return [request_of(SEED, number) for number in numbers]


def assert_twins_agree(findings: Findings) -> None:
    assert not findings.differences, "\n".join(findings.differences)
    assert not findings.mistakes, "\n".join(findings.mistakes)
    for protocol in PROTOCOLS:  # The twins would also agree if every request failed.
        failed, succeeded = (findings.outcomes[protocol, is_error] for is_error in (True, False))
        assert succeeded > failed > 0, findings.outcomes


SAMPLE = range(200)


def test_twins_agree_on_a_sample(twins: Twins) -> None:
    assert_twins_agree(compare(twins, generated(SAMPLE)))


@pytest.mark.slow
def test_twins_agree_on_a_larger_sample(twins: Twins) -> None:
    assert_twins_agree(
        compare(twins, generated(range(SAMPLE.stop, SAMPLE.stop + sample_size(1000))))
    )


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_twins_agree_under_every_rewrite(twins: Twins) -> None:
    findings = compare(twins, generated(range(SAMPLE.stop, SAMPLE.stop + 5000)))
    assert_twins_agree(findings)
    assert findings.rewrites == {(name, side) for name in REWRITES for side in (0, 1)}


def test_twins_agree_on_statements_in_several_rounds(twins: Twins) -> None:
    statements = [
        "SELECT count(*) AS n FROM spread WHERE fee > (SELECT avg(fee) FROM spread)",
        "SELECT count(*) AS n FROM shared WHERE n IN (SELECT id % 7 FROM spread)",
        "SELECT fee + 1 AS g FROM spread t WHERE g > 50",
        "SELECT email, count(*) AS n FROM spread GROUP BY 1 ORDER BY n DESC, 1 LIMIT 3",
    ]
    for site in twins.sites:  # With this limit, the planner regards the tables as large.
        site.set_quota(max_gather_rows=4000)
    try:
        findings = compare(twins, requests_for(statements))
    finally:
        for site in twins.sites:
            site.set_quota()
    assert not findings.differences
    applied = {name.partition(":")[0] for name, _ in findings.rewrites}
    assert applied >= {"distribute/computed", "rewrites/aliases"}


def test_twins_agree_on_periods_of_small_tables(twins: Twins) -> None:
    """The hidden rows decide whether a table is small, and whether it gets generic plans."""
    sql = "SELECT count(*) AS n, max(fee) AS m FROM {} t WHERE day {}"
    limits = [f"> '2026-0{month}-10'" for month in range(1, 10)]
    limits += ["< DATE '2025-09-01' + 3", ">= DATE '2026-01-01' + 2147483647", "< '2026-02-30'"]
    statements = (sql.format(table, limit) for table in ("visits", "notes") for limit in limits)
    findings = compare(twins, requests_for(statements))
    assert not findings.differences, "\n".join(findings.differences)
    assert {side for name, side in findings.rewrites if "period_literals" in name} == {0, 1}


def test_twins_agree_on_subqueries_that_are_pulled_up(twins: Twins) -> None:
    sql = "SELECT max({}) AS m FROM (SELECT region AS born FROM {} t WHERE fee > 3) wrapped"
    names, tables = ("born", "diagnosis", "wrapped"), ("visits", "notes")
    findings = compare(twins, requests_for(sql.format(n, t) for n in names for t in tables))
    assert not findings.differences, "\n".join(findings.differences)
    applied = {name.partition(":")[0] for name, _ in findings.rewrites}
    assert applied >= {"rewrites/inlining", "rewrites/pull_up"}


def test_twins_agree_on_rows_that_are_grouped_before_a_left_join(twins: Twins) -> None:
    sql = "SELECT w.name, max({}) AS m FROM visits t LEFT JOIN wards w USING (ward) GROUP BY 1"
    values = ("email", "diagnosis", "accel_m0", "fee * fee", "region::INTEGER")
    findings = compare(twins, requests_for(sql.format(one) for one in values))
    assert not findings.differences, "\n".join(findings.differences)
    assert "rollup/eager" in {name.partition(":")[0] for name, _ in findings.rewrites}


def test_twins_agree_on_tiles_that_share_a_scan(
    twins: Twins, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cast and the square fail for hidden rows, which would end the sharing of scans."""
    rows = "FROM visits t WHERE id > {}"
    tiles = (
        f"SELECT count(*) AS n {rows}",
        f"SELECT max(t.code::INTEGER) AS m {rows}",
        f"SELECT max(fee * fee) AS m {rows} AND ward = 1",
        f"SELECT email, sum(count(*)) OVER () AS n {rows} GROUP BY 1",
        f"SELECT g.m FROM (SELECT email, max(fee) AS m {rows} GROUP BY 1) g WHERE m > 3",
        f"SELECT diagnosis FROM (SELECT email, max(fee) AS m {rows} GROUP BY 1) g",
    )
    results, end, now = [], pages.Pages.end, [0.0]

    def ended(own: pages.Pages, member: pages.Member, run: pages.ScanRun, *more: Any) -> None:
        end(own, member, run, *more)
        results.append(run.rows and run.scan.tiles)

    monkeypatch.setattr(pages.Pages, "end", ended)
    for site in twins.sites:
        pages.Pages.__init__(site.app.pipeline.sharing.pages[TENANT], clock=lambda: now[0])
    for number in range(3):
        now[0] += 2 * pages.GAP_SECONDS
        findings = compare(twins, requests_for(tile.format(number) for tile in tiles))
        assert not findings.differences, "\n".join(findings.differences)
    for site in twins.sites:
        pages.Pages.__init__(site.app.pipeline.sharing.pages[TENANT])
    assert all(results)
    assert max(results) == 4


def test_twins_agree_if_a_semi_join_would_hide_the_table(twins: Twins) -> None:
    """The policy's reference `t.clinic` would then mean the field of the struct."""
    sql = "SELECT count(*) AS n FROM visits {0} {1}, (SELECT {{'clinic': 1}} AS {0}) e"
    statements = (
        sql.format("t", "SEMI JOIN wards t ON true"),
        sql.format("t", "ANTI JOIN (wards w JOIN wards t ON true) ON false"),
        sql.format("unnamed_subquery", "SEMI JOIN (SELECT 1) ON true"),
        sql.format('"range"', "SEMI JOIN range(2) ON true"),
    )
    findings = compare(twins, requests_for(statements))
    assert not findings.differences, "\n".join(findings.differences)
    assert {is_error for _, is_error in findings.outcomes} == {True}


def test_twins_agree_on_grouped_subqueries_and_unions(twins: Twins) -> None:
    statements = (
        "SELECT {0}, sum(n) AS n FROM (SELECT region, id, count(*) AS n FROM visits GROUP BY 1, 2) s GROUP BY 1",  # noqa: E501
        "SELECT count(*) AS n FROM (SELECT DISTINCT {0} FROM visits) s WHERE {0}::INTEGER > 0",
        "SELECT {0}, max(fee) AS m FROM (SELECT region, fee FROM visits UNION ALL SELECT region, fee FROM visits) s GROUP BY 1",  # noqa: E501
    )
    names = ("region", "diagnosis", "email")
    findings = compare(twins, requests_for(sql.format(n) for sql in statements for n in names))
    assert not findings.differences, "\n".join(findings.differences)
    assert "regrouping" in {name.partition(":")[0] for name, _ in findings.rewrites}


def test_twins_agree_on_shared_ctes_constants_and_correlated_subqueries(twins: Twins) -> None:
    statements = (
        "WITH b AS (SELECT * FROM visits) SELECT max({0}) AS m FROM b UNION ALL SELECT min({0}) FROM b",  # noqa: E501
        "WITH p AS (SELECT DATE '2000-01-01' AS {0}) SELECT count(*) AS n FROM visits t, p WHERE t.day > {0}",  # noqa: E501
        "SELECT count(*) AS n FROM visits t WHERE EXISTS (FROM wards w WHERE w.ward = t.ward AND {0} IS NOT NULL)",  # noqa: E501
    )
    names = ("fee", "diagnosis", "born", "since")
    findings = compare(twins, requests_for(sql.format(n) for sql in statements for n in names))
    assert not findings.differences, "\n".join(findings.differences)
    assert "rewrites/constant_columns" in {name.partition(":")[0] for name, _ in findings.rewrites}


def test_twins_agree_on_joins_that_a_rollup_replaces(twins: Twins) -> None:
    sql = (
        "SELECT {} AS k, count(*) AS n FROM visits t JOIN wards w USING (ward) WHERE {} GROUP BY 1"
    )
    keys = ("w.name", "t.diagnosis", '"wards[ward = ward].name"')
    conditions = ("w.name <> 'US' AND clinic > 0", "CAST(w.name AS INTEGER) > 0")
    findings = compare(twins, requests_for(sql.format(k, c) for k in keys for c in conditions))
    assert not findings.differences, "\n".join(findings.differences)
    assert {name.partition(":")[0] for name, _ in findings.rewrites} >= {"rollup/stars", "filters"}


@pytest.mark.parametrize(
    "source",
    [
        "visits t JOIN wards w ON t.ward IS NOT DISTINCT FROM w.ward",
        "visits t JOIN wards w ON t.ward = w.ward OR t.ward IS NULL AND w.ward IS NULL",
        "visits t JOIN wards w ON CAST(t.ward AS BIGINT) = w.ward",
        "wards w LEFT JOIN visits t ON t.ward = w.ward",
    ],
)
def test_twins_agree_on_other_spellings_of_a_join(twins: Twins, source: str) -> None:
    sql = f"SELECT w.name, count(*) AS n FROM {source} WHERE clinic > 0 {{}} GROUP BY 1"
    conditions = ("", "AND w.name <> 'US'", "AND CAST(w.name AS INTEGER) > 0")
    findings = compare(twins, requests_for(map(sql.format, conditions)))
    assert not findings.differences, "\n".join(findings.differences)
    assert not findings.mistakes, "\n".join(findings.mistakes)
    assert "rollup/stars" in {name.partition(":")[0] for name, _ in findings.rewrites}


def test_twins_agree_on_first_rows_that_a_rollup_stores(twins: Twins) -> None:
    number = "row_number() OVER (PARTITION BY code ORDER BY id DESC NULLS LAST)"
    numbered = f"(SELECT *, {number} AS n FROM visits) AS s"
    columns = ("fee", "email", "diagnosis", "remark", "s")
    statements = [
        *(f"SELECT {name} AS x FROM {numbered} WHERE n = 1" for name in columns),
        *(f"SELECT arg_max_null({name}, id) AS x FROM visits GROUP BY code" for name in columns),
    ]
    findings = compare(twins, requests_for(statements))
    assert not findings.differences, "\n".join(findings.differences)
    applied = {name.partition(":")[0] for name, _ in findings.rewrites}
    assert applied >= {"rollup/first_values", "select_lists"}


def test_twins_agree_on_expressions_that_a_rollup_stores(twins: Twins) -> None:
    sql = "SELECT {} AS k, count(*) AS n FROM visits t GROUP BY 1"
    keys = ("fee > 50", "length(email)", "length(diagnosis::TEXT)")
    conditions = ("fee > 50", "fee > 51", "length(email) > 3", "length(diagnosis::TEXT) > 3")
    filtered = map("SELECT count(*) AS n FROM visits t WHERE {}".format, conditions)
    findings = compare(twins, requests_for([*map(sql.format, keys), *filtered]))
    assert not findings.differences, "\n".join(findings.differences)
    assert "rollup/computed" in {name.partition(":")[0] for name, _ in findings.rewrites}


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_explain_analyze_and_summarize_show_only_visible_data(twins: Twins, protocol: str) -> None:
    count = "SELECT id FROM spread WHERE fee > 50"
    analyzed, summarized = f"EXPLAIN ANALYZE {count}", "SUMMARIZE SELECT region, email FROM spread"
    rows = len(twins.oracle.sql(count).fetchall())
    responses = []
    for site in twins.sites:
        with client_of(site.app.urls[WireProtocol.HTTP], token_of("ann")) as client:
            responses.append(
                [
                    respond(site, client, Request("ann", protocol, sql, "UTC", has_oracle=False))
                    for sql in (analyzed, summarized, "SUMMARIZE wards")
                ]
            )
    assert responses[0] == responses[1]
    analysis, summary, of_table = responses[0]
    assert f"Actual Rows: {rows}'" in analysis.shown
    assert not of_table.is_error
    for row in twins.oracle.sql(summarized).fetchall():
        assert repr(row)[:-1] in summary.shown


def test_refusal_of_a_transfer_reveals_nothing(twins: Twins) -> None:
    sql = "SELECT count(DISTINCT id) AS n, mad(fee) AS m FROM spread"
    for site in twins.sites:
        site.set_quota(max_gather_rows=1)
    try:
        assert not compare(twins, requests_for([sql, f"EXPLAIN {sql}"])).differences
        site = twins.sites[0]
        with pytest.raises(GatherLimit) as raised:
            site.table("ann", sql)
        assert not re.search(r"\d|spread\b(?! dataset)", _VARYING.sub("", str(raised.value)))
        assert "max_gather_rows)" in site.receipt()["reason"]
        site.set_quota(max_scan_rows=1)
        *_, refusal = site.table("ann", f"EXPLAIN {sql}")["plan"].to_pylist()
        assert f"[{ScanLimit.code}]" in refusal
        assert not re.search(r"\d", refusal)
    finally:
        for site in twins.sites:
            site.set_quota()


def test_every_module_that_edits_sql_is_listed() -> None:
    roots = [Path(package.__file__).parent for package in (query_planner, compiler)]
    editing = {
        str(path.relative_to(root).with_suffix(""))
        for root in roots
        for path in root.rglob("*.py")
        if re.search(r"(?<!class )\bEdit\(", path.read_text())
    }
    assert editing - {name.partition(":")[0] for name in REWRITES} == {
        "frontends/duckdb/parse",
        "frontends/duckdb/parameters",
        "frontends/duckdb/policies",
        "frontends/duckdb/source",
        "printers/duckdb",
        "rewrites/bound_values",  # It reads nothing but the request, before authorization.
        "sharing/aliases",  # No plan shows a shared scan, so these two have a test of their own.
        "sharing/results",
    }


# Statements that used to reveal hidden data

ABOUT_LABELS = (
    "SELECT id FROM notes WHERE diagnosis > 'zzz'",
    "SELECT id FROM notes WHERE nosuch > 'gout'",
    "SELECT id FROM visits WHERE level > 'plus'",
    "SELECT count(*) FROM (SELECT COLUMNS('stage') FROM visits) WHERE stage > 'withdrawn'",
    (
        "SELECT DISTINCT typeof(coalesce(diagnosis, 'flu')) "
        "FROM notes, (PIVOT (SELECT 'diagnosis' AS k) ON k IN ('diagnosis') USING max(k))"
    ),
)
ABOUT_STATISTICS = (
    "SELECT (count(DISTINCT id)).x FROM ledger",
    "SELECT (count(DISTINCT id)).x AS n FROM ledger",
    "SELECT (seen AT TIME ZONE 'Europe/Berlin').x AS n FROM ledger",
    "SELECT count(DISTINCT id) AS n, sum(sum(fee)) FROM spread",
    "SELECT remarks, diagnose FROM spread",
)
ABOUT_TYPES = (
    "SELECT avg(born) FROM (SELECT day AS born FROM notes WHERE id = 0)",
    "SELECT max(date_part(if(fee > 50, 'year', 'month'), day)) FROM notes",
    "SELECT max(seen AT TIME ZONE 'Europe/Berlin') FROM notes",
)


def requests_for(statements: Iterable[str]) -> list[Request]:
    return [
        Request(user, protocol, sql, "UTC", has_oracle=False)
        for sql in statements
        for user, protocol in (("ann", "flight"), ("meg", "http"))
    ]


def test_twins_agree_on_former_leaks(twins: Twins) -> None:
    findings = compare(twins, requests_for([*ABOUT_LABELS, *ABOUT_STATISTICS, *ABOUT_TYPES]))
    assert not findings.differences, "\n".join(findings.differences)


@pytest.mark.parametrize("sql", [*ABOUT_LABELS[:2], *ABOUT_STATISTICS])
def test_invalid_statement_has_the_same_error_in_every_call(twins: Twins, sql: str) -> None:
    """The error is DuckDB's error on the visible columns, so it helps to correct the statement."""
    with pytest.raises(duckdb.BinderException) as expected:
        twins.oracle.sql(sql)
    cause = str(expected.value).splitlines()[0].removeprefix("Binder Error: ")
    for site in twins.sites:
        connection = site.connection("ann")
        for call in (partial(site.table, "ann"), connection.describe):
            with pytest.raises(InvalidQuery) as raised:
                call(sql)
            assert cause in str(raised.value)


@pytest.mark.parametrize(
    ("expression", "state"),
    [
        ("CAST(region AS INTEGER)", "22P02"),
        ("CAST(id AS SMALLINT)", "22003"),
        ("fee / (clinic - 1)", "22012"),
        ("(SELECT id FROM visits)", "21000"),
    ],
)
def test_error_at_run_time_has_its_code_but_no_value(
    twins: Twins, expression: str, state: str
) -> None:
    site = twins.sites[1]
    with pytest.raises(psycopg.Error) as raised:
        site.rows("ann", f"SELECT max({expression}) FROM visits", "postgres")
    assert raised.value.sqlstate == state
    assert not re.search(r"\d|EU|US|APAC", raised.value.diag.message_primary or "")
    assert site.receipt()["reason"] != raised.value.diag.message_primary


def guess_from_all_columns(patch: pytest.MonkeyPatch) -> None:
    context = Planner._context
    patch.setattr(
        Planner, "_context", lambda *given: replace(context(*given), has_definitions=False)
    )


def show_original_errors(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Pipeline, "_check_without_data", lambda *_: None)
    patch.setattr(record, "redact", lambda *_, **__: None)


@pytest.mark.parametrize(
    ("sabotage", "statements"),
    [
        (guess_from_all_columns, ABOUT_LABELS),
        (guess_from_all_columns, ABOUT_TYPES),
        (show_original_errors, ABOUT_STATISTICS),
    ],
)
def test_comparison_fails_without_a_guard(
    twins: Twins, sabotage: Callable[[pytest.MonkeyPatch], None], statements: Iterable[str]
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        sabotage(patch)
        unseen = (f"{sql} LIMIT 1000" for sql in statements)  # These are not in the result cache.
        assert compare(twins, requests_for(unseen)).differences
