"""The positions of errors in the statements that HTTP clients send."""

from __future__ import annotations

import httpx
import pytest
from gateway_world import World
from http_world import add_user, client_of

from accel_dask.errors import InvalidQuery
from accel_dask.model.access.roles import Grant
from flightsql_gateway.protocols.http.positions import locating_errors

MARKED = [
    "«SELEC» 1",
    "SELECT id,\r\n  «,» 2 FROM flights",
    "SELECT '😀\n😀', id FROM flights\n\tWHERE id = 1 «)» ",
    "/* a */ EXPLAIN SELECT id FROM flights «WHERE»",
    "SELECT 1, «'abc»",
    'SELECT «"a b»',
    "SELECT «0x1F»",
    "SELECT id «window» FROM flights",
    "SELECT 'nope(', /* nope() */ «Nope»(id) FROM flights",
    "SELECT trains.id FROM «trains»",
    'SELECT 1 FROM flights JOIN «rival . "secrets"» ON true',
    "SELECT 'nope' AS a, -- nope\n «NOPE» FROM flights WHERE id = 1",
    "SELECT 'a much longer nope' AS a, -- nope\n «NOPE» FROM flights WHERE id = 12345",
    "SELECT «nope», count(*) FROM flights WHERE id < 5 GROUP BY nope ORDER BY nope",
    "SELECT «count», count(*) FROM flights GROUP BY ALL",
    'SELECT «"a""b"» FROM flights',
    "SELECT c.name, «f.name» FROM flights f, carriers c",
    "SELECT «g.id» FROM flights f",
    "SELECT * EXCLUDE («nope») FROM flights",
    "SELECT «nope»",
    # The position of these errors is ambiguous or unknown.
    "SELECT id FROM flights UNION SELECT id FROM carriers",
    "SELECT (SELECT max(name) FROM carriers), name FROM flights",
    "SELECT id FROM flights LIMIT id",
    "SELECT INTERVAL 1 day, day FROM flights",
    "SELECT (WITH t AS (SELECT 1) SELECT * FROM t) FROM t",
    "SELECT id FROM flights JOIN carriers USING (id)",
    "SELECT carrier::INTEGER FROM flights",
    "",
]


def marked_by(client: httpx.Client, marked: str) -> str:
    """Run a statement that fails, and return the statement with the reported position marked."""
    sql = marked.replace("«", "").replace("»", "")
    problem = client.post("/v1/query", json={"sql": sql}).json()
    assert "code" in problem, sql
    if (position := problem.get("position")) is None:
        return sql
    lines_before = sql.split("\n")[: position["line"] - 1]
    start = sum(len(line) + 1 for line in lines_before) + position["column"] - 1
    end = start + position["length"]
    return f"{sql[:start]}«{sql[start:end]}»{sql[end:]}"


def test_position_marks_the_cause_or_is_absent(client: httpx.Client) -> None:
    assert [marked_by(client, one) for one in MARKED] == MARKED


def test_restricted_user_gets_positions_in_the_original_text(world: World) -> None:
    grant = Grant(table="flights", columns=("id",), where="carrier = 'C0' AND delay >= 0")
    marked = [
        "SELECT id FROM flights WHERE «delay» > 1",
        "SELECT id FROM flights WHERE «absent» > 1",
        "SELECT 1 FROM flights, «carriers»",
        "SELECT «nope»(id) FROM flights",
        "SELECT id FROM flights «WHERE»",
    ]
    with client_of(world.url, add_user(world, "ann", grant)) as ann:
        assert [marked_by(ann, one) for one in marked] == marked


def test_shared_error_gets_a_position_only_in_the_text_that_was_parsed() -> None:
    error = InvalidQuery("Syntax error.").at(7, 8)
    error.parsed_text = "SELECT )"
    for sql, expected in {"\n SELECT )": (2, 9, 1), "SELECT  )": None}.items():
        with pytest.raises(InvalidQuery) as raised, locating_errors(sql):
            raise error
        assert raised.value.position == expected
