"""`SET TimeZone` and named parameters over Flight SQL, compared with DuckDB itself."""

from __future__ import annotations

import datetime as dt
from contextlib import closing

import duckdb
import pyarrow as pa
import pytest
from adbc_driver_flightsql import dbapi
from gateway_world import World
from pyarrow import flight

from accel_dask.client.transport import FlightTransport
from flightsql_gateway.authentication.session_tokens import SessionTokens
from flightsql_gateway.protocols.flight_sql import messages
from flightsql_gateway.protocols.flight_sql.open_sessions import OpenSessions

ZONES = ["Europe/Berlin", "Asia/Kathmandu", "America/Havana"]
STARTS = ["2024-03-09", "2024-03-30", "2024-10-26", "2024-11-02", "2024-12-30"]
MOMENTS = [
    dt.datetime.fromisoformat(start) + dt.timedelta(minutes=50 * step)
    for start in STARTS
    for step in range(80)
]
EVENTS = pa.table(
    {
        "id": range(len(MOMENTS)),
        "ts": pa.array(MOMENTS, pa.timestamp("us", "UTC")),
        "wall": pa.array(MOMENTS, pa.timestamp("us")),
        "d": [moment.date() for moment in MOMENTS],
    }
)
OTHERS = pa.table({"ts": EVENTS["wall"], "s": EVENTS.select(["ts"]).to_struct_array()})
SUPPORTED = [
    "SELECT * FROM events",
    "SELECT day(ts), count(*) FROM events JOIN events b USING (ts) GROUP BY ALL ORDER BY ALL",
    "SELECT id FROM events WHERE ts >= '2024-03-10' AND id IN (1, 30, 90)",
    "SELECT id FROM events WHERE ts >= '2024-03-30 01:00:00' AND id IN (2, 80, 81, 82, 99)",
    "SELECT ts::DATE, CAST(ts AS TIMESTAMP), date(ts) AS a FROM events",
    "SELECT id, min(id) OVER (ORDER BY id RANGE BETWEEN 2 PRECEDING AND 1 FOLLOWING) FROM events",
    "SELECT wall::TIMESTAMPTZ, d::TIMESTAMPTZ, date_trunc('minute', ts) FROM events",
    "SELECT year(ts), dayname(ts), extract(dow FROM ts), date_part('day', ts) FROM events",
    "SELECT epoch(ts), epoch_ms(ts), strftime(ts, '%d %H:%M'), hour(to_timestamp(id)) FROM events",
    "SELECT date_trunc('day', ts) AS a, count(*) FROM events GROUP BY date_trunc('day', ts)",
    "SELECT date_trunc('hour', ts), date_trunc('week', ts), date_trunc('year', e.ts) FROM events e",
    "SELECT id FROM events WHERE ts >= '2024-03-31' AND ts < '2024-10-27 02:30:00'",
    "SELECT id FROM events WHERE ts BETWEEN DATE '2024-03-31' AND TIMESTAMPTZ '2024-10-27 01:00'",
    "SELECT id FROM events WHERE ts > '2024-03-31 01:00:00+02' AND ts::DATE = d",
    "SELECT id FROM events WHERE ts > '2024-12-31 01:00'::TIMESTAMPTZ",
    "SELECT TRY_CAST('2024-02-30' AS TIMESTAMPTZ), TRY_CAST('2024-02-29' AS TIMESTAMPTZ)",
    "SELECT id FROM events WHERE ts - INTERVAL 0 DAY = ts",
    "SELECT ts + INTERVAL 90 MINUTE AS a, ts - INTERVAL '1 month' AS b FROM events",
    "SELECT hour(ts AT TIME ZONE 'Asia/Tokyo') a, hour(timezone('Asia/Tokyo', wall)) b FROM events",
    "WITH m AS (SELECT d, max(ts) AS latest FROM events GROUP BY d) SELECT day(latest) FROM m",
    "SELECT id FROM events WHERE ts = (SELECT max(ts) FROM events WHERE hour(ts) = 3)",
    "SELECT hour(lag(ts) OVER (ORDER BY ts)) AS h, coalesce(ts, now()) AS c FROM events",
    "SELECT count(DISTINCT ts) a, count(DISTINCT ts::DATE) b FROM events WHERE ts IS NOT NULL",
    "SELECT ts FROM events WHERE id < 3 UNION ALL SELECT date_trunc('day', ts) FROM events",
    "SELECT count(*) FROM events WHERE ts < now() + INTERVAL 90 YEAR AND ts > current_date - 90000",
    "SELECT avg(n) AS n FROM (SELECT s.n AS n FROM (SELECT id AS n FROM events) s)",
    "WITH a AS (SELECT ts AS t FROM events) SELECT max(t) AS t, hour(min(a.t)) AS h FROM a",
    "SELECT CAST(ts AS DATE) AS ts, count(*) AS n FROM events GROUP BY 1 ORDER BY ts LIMIT 5",
    "SELECT ts::DATE AS ts, hour(max(ts)) AS h FROM events WHERE hour(ts) < 9 GROUP BY ts::DATE",
    "SELECT ts::DATE AS ts, hour(ts) AS h FROM events a JOIN events b USING (ts)",
    "SELECT hour(wall) FROM (SELECT ts AS wall FROM events)",
    "SELECT hour(t) FROM (SELECT t::DATE AS t FROM (SELECT ts AS t FROM events))",
    "SELECT hour(e.ts), hour(o.ts) FROM events e JOIN others o ON e.ts = o.ts",
    "SELECT id FROM events e WHERE EXISTS (FROM others WHERE ts = e.ts AND hour(ts) = 1)",
    "SELECT hour(s.ts) AS a, hour(ts) AS b FROM others",
    "SELECT ts::DATE AS ts FROM events UNION SELECT ts::DATE FROM others ORDER BY ts LIMIT 9",
    (
        "WITH RECURSIVE r AS (SELECT min(ts) AS t, 1 AS n FROM events UNION ALL "
        "SELECT t + INTERVAL 9 HOUR AS t, n + 1 AS n FROM r WHERE n < 9) SELECT hour(t) FROM r"
    ),
    "SELECT CASE WHEN id > 1 THEN ts ELSE wall END FROM events",
    "SELECT CASE id % 4 WHEN 0 THEN ts WHEN 1 THEN d WHEN 2 THEN '2024-07-01' END AS c FROM events",
    "SELECT hour(if(id % 2 = 0, wall, ts)) AS a, nullif(ts, '2024-03-09 06:45') AS b FROM events",
    "SELECT hour(arg_max(ts, id)) AS a, min_by(id, ts) AS b FROM events GROUP BY d",
    "SELECT hour(first(ts ORDER BY id)) AS a, last(id ORDER BY ts) AS b FROM events GROUP BY d",
    "SELECT hour(percentile_disc(0.5) WITHIN GROUP (ORDER BY ts)) AS h FROM events GROUP BY d",
    "SELECT date_diff('second', wall, ts) a, datediff('millisecond', ts, d) b FROM events",
    "SELECT time_bucket(INTERVAL 1 DAY, ts) FROM events",
    "SELECT hour(time_bucket(INTERVAL 1 MONTH, ts)) a, time_bucket('7 minutes', ts) b FROM events",
]
REFUSED = [
    "SELECT ts::VARCHAR FROM events",
    "SELECT ts || '' FROM events",
    "SELECT to_json(e) FROM events e",
    "SELECT ts.hour() FROM events",
    "SELECT hour(COLUMNS('ts')) FROM events",
    "SELECT hour(b) FROM events AS e(a, b)",
    "SELECT ts::DATE AS ts FROM events GROUP BY 1 HAVING hour(ts) = 0",
    "SELECT wall AS a, ((SELECT ts AS a FROM events) ORDER BY hour(a) LIMIT 1) AS b FROM events",
    "SELECT id FROM events JOIN others USING (ts)",
    "SELECT id FROM events SEMI JOIN others USING (ts)",
    "SELECT hour(ts) FROM (SELECT s.* FROM others)",
    "SELECT hour(ts) FROM (SELECT unnest(row(wall)::STRUCT(ts TIMESTAMP)) FROM events)",
    "SELECT hour(ts_1), (SELECT 1 AS ts_1) FROM (SELECT ts, ts, unnest({'a': 1}) FROM events)",
    "SELECT hour(ts) FROM (SELECT unnest({'ts': wall}) FROM events)",
    "SELECT hour(ts) FROM (SELECT * REPLACE (wall AS ts) FROM events)",
    'SELECT hour("max(ts)") FROM (SELECT max(ts) FROM events)',
    "SELECT ts FROM events UNION SELECT wall FROM events",
    "SELECT id FROM events WHERE ts IN ('2024-03-31', '2024-04-01')",
    "SELECT id FROM events WHERE wall IN (SELECT ts FROM events)",
    "SELECT id FROM events WHERE wall = ANY (SELECT ts FROM events)",
    "SELECT CASE wall WHEN ts THEN ts END FROM events",
    "SELECT nullif(wall, ts) FROM events",
    "SELECT epoch(coalesce(wall AT TIME ZONE NULL, wall)) FROM events",
    "SELECT epoch(coalesce(timezone(NULL, wall), wall)) FROM events",
    "SELECT arg_max(ts, id, 2)::VARCHAR FROM events",
    "SELECT string_agg(ts, ',' ORDER BY id) FROM events",
    "SELECT (percentile_disc([0.5]) WITHIN GROUP (ORDER BY ts))::VARCHAR FROM events",
    "SELECT date_diff('day', wall, ts) FROM events",
    "SELECT strftime(ts, '%z') FROM events",
    "SELECT strptime('2024 +01', '%Y %z')",
    "SELECT time_bucket(INTERVAL 1 DAY, ts, wall) FROM events",
    "SELECT date_part('timezone', ts) FROM events",
    "SELECT ts - ts FROM events",
    "SELECT count(*) OVER (ORDER BY ts RANGE INTERVAL 1 DAY PRECEDING) FROM events",
    "SELECT make_timestamptz(2024, 1, 1, 0, 0, 0)",
    "SELECT ['2024-01-01']::TIMESTAMPTZ[]",
    "SELECT current_time",
    "SELECT current_setting('TimeZone')",
    "SUMMARIZE events",
]


@pytest.fixture(scope="module")
def gateway():
    world = World()
    world.tenant("acme")
    shards = [EVENTS.slice(0, 200), EVENTS.slice(200)]
    executor = world.serve("acme", {"events": (1, shards), "others": (1, [OTHERS])})
    executor.database.execute("SET GLOBAL TimeZone = 'UTC'")
    world.start()
    yield world
    world.close()


@pytest.fixture
def cursor(gateway):
    with gateway.connect("acme", "secret-of-acme") as connection, connection.cursor() as cursor:
        yield cursor


def fetch(cursor, sql, parameters=None):
    cursor.execute(sql, parameters)
    return cursor.fetch_arrow_table()


def contents(table):
    columns = [
        column.cast(pa.timestamp("us", "UTC")) if getattr(column.type, "tz", None) else column
        for column in table.columns
    ]
    return table.column_names, sorted(map(str, zip(*(c.to_pylist() for c in columns), strict=True)))


def outcome(cursor, sql):
    try:
        return contents(fetch(cursor, sql))
    except dbapi.Error as error:
        return str(error)


@pytest.mark.parametrize("zone", ZONES)
def test_results_match_duckdb_in_the_same_zone(cursor, zone):
    fetch(cursor, f"SET TimeZone = '{zone}'")
    with duckdb.connect() as oracle:
        oracle.from_arrow(EVENTS).create("events")
        oracle.from_arrow(OTHERS).create("others")
        oracle.execute(f"SET TimeZone = '{zone}'")
        ours = {sql: outcome(cursor, sql) for sql in SUPPORTED}
        theirs = {sql: contents(oracle.sql(sql).to_arrow_table()) for sql in SUPPORTED}
    wrong = [f"{sql}: {str(ours[sql])[:300]}" for sql in SUPPORTED if ours[sql] != theirs[sql]]
    assert "\n".join(wrong) == ""


def test_other_uses_of_instants_are_rejected(cursor):
    fetch(cursor, "SET TimeZone = 'Europe/Berlin'")
    assert [sql for sql in REFUSED if "session time zone" not in str(outcome(cursor, sql))] == []


@pytest.mark.parametrize("call", ["max()", "arg_max()", "min() OVER ()"])
def test_call_without_arguments_is_a_query_error(cursor, call):
    fetch(cursor, "SET TimeZone = 'Europe/Berlin'")
    assert "No function matches" in outcome(cursor, f"SELECT {call} FROM events")


def test_compiled_statement_is_not_reused_for_another_unit(cursor):
    fetch(cursor, "SET TimeZone = 'Europe/Berlin'")
    sql = "SELECT id FROM events WHERE date_diff('second', wall, ts) > 0"
    fetch(cursor, sql)
    assert "session time zone" in outcome(cursor, sql.replace("second", "day"))


def test_zone_belongs_to_the_session_and_applies_to_the_clock(gateway, cursor, monkeypatch):
    now = dt.datetime.fromisoformat("2024-12-31 23:30")
    monkeypatch.setattr(gateway.app.pipeline.translation, "now", lambda: now)
    sql = "SELECT year(current_date) AS y, hour(min(ts)) AS h FROM events"
    utc, tokyo = [{"y": 2024, "h": 0}], [{"y": 2025, "h": 9}]
    fetch(cursor, "SET TIME ZONE 'Asia/Tokyo'")
    header = {"adbc.flight.sql.rpc.call_header.x-accel-time-zone": "Asia/Tokyo"}
    for options, expected in (({}, utc), (header, tokyo)):
        with (
            gateway.connect("acme", "secret-of-acme", **options) as other,
            other.cursor() as theirs,
        ):
            assert fetch(theirs, sql).to_pylist() == expected
        assert fetch(cursor, sql).to_pylist() == tokyo
    fetch(cursor, "RESET TimeZone")
    assert fetch(cursor, sql).to_pylist() == utc


HOUR = "SELECT hour(min(ts)) AS h FROM events"


def hour(cursor):
    return fetch(cursor, HOUR)["h"][0].as_py()


def test_zone_follows_the_session_to_another_gateway(gateway, cursor, monkeypatch):
    find, elsewhere = OpenSessions.find, OpenSessions(gateway.app.pipeline)
    fetch(cursor, "SET TimeZone = 'Asia/Tokyo'")
    with monkeypatch.context() as patch:
        patch.setattr(OpenSessions, "find", lambda _, *key: find(elsewhere, *key))
        patch.setattr(OpenSessions, "store", lambda *_: None)
        assert hour(cursor) == 9
        fetch(cursor, "RESET TimeZone")
    assert hour(cursor) == 0  # The first gateway still stores the earlier zone.


def test_zone_survives_the_renewal_of_the_token(cursor, monkeypatch):
    def renew(tokens, claims):
        return tokens.issue(claims.user, claims.token_hash, claims.session_id)

    with monkeypatch.context() as patch:
        patch.setattr(SessionTokens, "renew", renew)
        fetch(cursor, "SET TimeZone = 'Asia/Tokyo'")
    assert hour(cursor) == 9
    monkeypatch.setattr(SessionTokens, "renew", renew)
    monkeypatch.setattr(
        OpenSessions, "find", lambda s, user, _, f=OpenSessions.find: f(s, user, "")
    )
    assert [hour(cursor), hour(cursor)] == [9, 9]


def test_zone_survives_a_new_login_of_the_python_client(gateway):
    def rows(sql):
        batches = transport.query(sql, timeout_ms=20_000, headers={}, name="time-zone").batches()
        return [row for batch in batches for row in batch.to_pylist()]

    with closing(FlightTransport(gateway.url, "acme", "secret-of-acme")) as transport:
        rows("SET TimeZone = 'Asia/Tokyo'")
        transport._authenticate()
        assert rows(HOUR) == [{"h": 9}]


def test_zone_cannot_be_set_without_a_session(gateway):
    command = messages.new("CommandStatementQuery", query="SET TimeZone = 'Asia/Tokyo'")
    options = flight.FlightCallOptions(headers=[(b"authorization", b"Bearer secret-of-acme")])
    with (
        flight.FlightClient(gateway.url) as client,
        pytest.raises(pa.ArrowException, match="needs a session"),
    ):
        client.do_get(flight.Ticket(messages.wrap(command)), options).read_all()


class Cookies(flight.ClientMiddleware):
    def __init__(self):
        self.header = b""

    def received_headers(self, headers):
        self.header = headers.get("set-cookie", [self.header.decode()])[-1].encode()


class FirstTokenClient(flight.ClientMiddlewareFactory):
    """A client that never switches to a new token."""

    def __init__(self, url):
        self.cookies = Cookies()
        self._client = flight.FlightClient(url, middleware=[self])
        self.close = self._client.close
        self.log_in()

    def log_in(self):
        self._token = self._client.authenticate_basic_token("acme", "secret-of-acme")

    def start_call(self, _):
        return self.cookies

    def run(self, sql, *headers):
        ticket = flight.Ticket(messages.wrap(messages.new("CommandStatementQuery", query=sql)))
        options = flight.FlightCallOptions(headers=[self._token, *headers])
        return self._client.do_get(ticket, options).read_all().to_pylist()


def test_cookie_carries_the_zone_of_its_session_to_another_gateway(gateway, monkeypatch):
    find, elsewhere = OpenSessions.find, OpenSessions(gateway.app.pipeline)
    with closing(FirstTokenClient(gateway.url)) as client:
        client.run("SET TimeZone = 'Asia/Tokyo'")
        cookie = b"cookie", b"route=7; " + client.cookies.header
        assert client.run(HOUR, cookie) == [{"h": 9}]
        monkeypatch.setattr(OpenSessions, "find", lambda _, *key: find(elsewhere, *key))
        assert client.run(HOUR, cookie) == [{"h": 9}]
        client.log_in()
        assert client.run(HOUR, cookie) == [{"h": 0}]


def test_query_is_rejected_if_the_client_does_not_keep_its_zone(gateway):
    with closing(FirstTokenClient(gateway.url)) as client:
        client.run("SET TimeZone = 'Asia/Tokyo'")
        with pytest.raises(pa.ArrowException, match=r"Asia/Tokyo.*x-accel-time-zone"):
            client.run(HOUR)
        assert client.run(HOUR, (b"x-accel-time-zone", b"Asia/Tokyo")) == [{"h": 9}]
        client.run("SET TimeZone = 'UTC'")
        assert client.run(HOUR) == [{"h": 0}]


def test_renewal_of_the_token_delays_the_rejection_by_one_query(gateway, monkeypatch):
    monkeypatch.setattr(
        SessionTokens, "renew", lambda own, old: own.issue(old.user, old.token_hash, old.session_id)
    )
    with closing(FirstTokenClient(gateway.url)) as client:
        client.run("SET TimeZone = 'Asia/Tokyo'")
        assert client.run(HOUR) == [{"h": 9}]
        with pytest.raises(pa.ArrowException, match="x-accel-time-zone"):
            client.run(HOUR)


def test_adbc_cannot_change_the_zone_with_an_update(cursor):
    cursor.executescript("SET TimeZone = 'UTC'")
    with pytest.raises(dbapi.Error, match="executescript"):
        cursor.executescript("SET TimeZone = 'Asia/Tokyo'")
    assert hour(cursor) == 0


def test_parameters_without_an_offset_are_local_times(cursor):
    fetch(cursor, "SET TimeZone = 'Asia/Tokyo'")
    local = dt.datetime.fromisoformat("2024-03-09 10:00")
    sql = "SELECT count(*) AS n FROM events WHERE ts < ?"
    assert fetch(cursor, sql, [local])["n"].to_pylist() == [2]
    assert fetch(cursor, sql, [local.replace(tzinfo=dt.UTC)])["n"].to_pylist() == [12]


@pytest.mark.parametrize(
    ("sql", "value", "literal"),
    [
        ("SELECT id FROM events WHERE id < 3 UNION ALL SELECT ? ORDER BY 1", 7, "7"),
        (
            "SELECT count(*) AS n FROM events WHERE ts < ? + INTERVAL 1 DAY",
            dt.date(2024, 3, 9),
            "DATE '2024-03-09'",
        ),
    ],
)
def test_statement_is_checked_with_the_types_of_its_values(cursor, sql, value, literal):
    fetch(cursor, "SET TimeZone = 'Asia/Tokyo'")
    expected = fetch(cursor, sql.replace("?", literal))
    assert fetch(cursor, sql, [value]).to_pylist() == expected.to_pylist()
    with pytest.raises(dbapi.Error, match="1 parameters"):
        fetch(cursor, sql + " ")


def test_named_parameters_are_bound_by_field_name(cursor):
    sql = "SELECT id, '$low' AS s FROM events WHERE id > $low AND id < $High AND id <> $low + 1"
    assert cursor.adbc_prepare(sql).names == ["low", "high"]
    found = fetch(cursor, sql, pa.record_batch({"HIGH": [5], "$low": [2]}))
    assert found.to_pylist() == [{"id": 4, "s": "$low"}]
    for wrong in ({"low": [2]}, {"low": [2], "hi": [5]}, {"0": [2], "1": [5]}):
        with pytest.raises(dbapi.Error, match="one field for each"):
            fetch(cursor, sql, pa.record_batch(wrong))
    with pytest.raises(dbapi.Error, match="mixes"):
        fetch(cursor, "SELECT $a, ?")
