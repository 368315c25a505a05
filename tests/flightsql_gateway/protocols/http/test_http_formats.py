"""The formats of results over HTTP. DuckDB is the oracle for values and type names."""

from __future__ import annotations

import io
import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from typing import Any

import duckdb
import pandas as pd
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet as pq
import pytest
from gateway_world import World
from http_samples import LONG_SQL, SAMPLE_ROWS, SAMPLES, SAMPLES_SQL, batch_of, curl, fail_midway
from http_world import client_of, http_world

from accel_dask.errors import InvalidRequest, UnsupportedQuery
from flightsql_gateway.protocols.http.formats import types
from flightsql_gateway.protocols.http.formats.arrow import ARROW
from flightsql_gateway.protocols.http.formats.base import PIECE_BYTES, Format
from flightsql_gateway.protocols.http.formats.csv import CSV
from flightsql_gateway.protocols.http.formats.json import JSON, encode_rows, type_name
from flightsql_gateway.protocols.http.formats.negotiation import FORMATS, accepts_gzip, format_for
from flightsql_gateway.protocols.http.formats.parquet import PARQUET
from flightsql_gateway.protocols.http.messages import Provenance

READERS: dict[str, list[Callable[[Any], Any]]] = {
    "json": [lambda file: json.load(file)["rows"]],
    "arrow": [lambda file: pa.ipc.open_stream(file).read_all()],
    "csv": [pd.read_csv, pyarrow.csv.read_csv],
    "parquet": [pd.read_parquet, pq.read_table],
}
each_format = pytest.mark.parametrize("form", FORMATS, ids=lambda form: form.name)


@pytest.fixture(scope="module")
def gateway() -> Iterator[World]:
    with http_world() as world:
        yield world


def pieces_of(form: Format, *batches: pa.RecordBatch) -> list[bytes]:
    return list(form.encode(batches[0].schema, batches, Provenance((), None)))


def body_of(form: Format, *batches: pa.RecordBatch) -> bytes:
    return b"".join(pieces_of(form, *batches))


def rows_of(batch: pa.RecordBatch) -> Any:
    return json.loads(b"[%s]" % encode_rows(batch))


def downloaded(gateway: World, form: Format) -> io.BytesIO:
    done = curl(gateway, SAMPLES_SQL, form.media_type, "--fail-with-body", "--compressed")
    assert done.returncode == 0, done.stdout
    return io.BytesIO(done.stdout)


def assert_same(found: pa.Table, expected: pa.RecordBatch) -> None:
    assert found.column_names == expected.schema.names
    for name in found.column_names:
        column = found[name].combine_chunks().cast(expected[name].type)
        if name == "nan":
            assert column.is_nan().to_pylist() == [True, None]
        else:
            assert column.equals(expected[name]), name


@pytest.mark.needs("curl")
def test_json_has_every_value_and_duckdbs_type_names(gateway: World) -> None:
    result = json.load(downloaded(gateway, JSON))
    assert result["rows"] == SAMPLE_ROWS
    with duckdb.connect() as database:
        expected = dict(zip(SAMPLES, map(str, database.sql(SAMPLES_SQL).types), strict=True))
    expected |= {"hugeint": "BIGINT", "enum": "VARCHAR", "uuid": "VARCHAR", "json": "VARCHAR"}
    assert {one["name"]: one["type"] for one in result["columns"]} == expected


def test_expected_values_are_duckdbs() -> None:
    # DuckDB cannot parse base64, ISO durations or a year with a plus sign.
    spellings = {"blob": "from_base64($1)", "far": "ltrim($1, '+')"}
    with duckdb.connect() as database:
        for name, (sql, value) in SAMPLES.items():
            if isinstance(value, str | int | float) and name != "interval":
                parsed = f"cast_to_type({spellings.get(name, '$1')}, {sql})"
                assert database.execute(f"SELECT {parsed} = ({sql})", [value]).fetchone()[0], name


@pytest.mark.needs("curl")
def test_pandas_reads_every_value_from_csv(gateway: World) -> None:
    frame = pd.read_csv(downloaded(gateway, CSV), dtype=str, keep_default_na=False)
    expected = {name: [sample.text, ""] for name, sample in SAMPLES.items()}
    assert frame.to_dict("list") == expected | {"nothing": ["", ""]}


@pytest.mark.needs("curl")
def test_pandas_reads_every_value_from_arrow(gateway: World) -> None:
    frame = pa.ipc.open_stream(downloaded(gateway, ARROW)).read_pandas(types_mapper=pd.ArrowDtype)
    assert_same(pa.table(frame), batch_of(SAMPLES_SQL))


@pytest.mark.needs("curl")
def test_pandas_reads_every_value_from_parquet(gateway: World) -> None:
    frame = pd.read_parquet(downloaded(gateway, PARQUET), dtype_backend="pyarrow")
    as_text = ["interval", "intervals"]
    assert list(frame.loc[0, as_text]) == [SAMPLES[name].text for name in as_text]
    assert_same(pa.table(frame.drop(columns=as_text)), batch_of(SAMPLES_SQL).drop_columns(as_text))


def test_long_and_sliced_batches_have_the_same_values() -> None:
    batch = batch_of(SAMPLES_SQL)
    long = pa.concat_batches([batch] * 20).slice(3)
    assert rows_of(long) == (SAMPLE_ROWS * 20)[3:]
    assert body_of(CSV, long) == body_of(CSV, batch.slice(1), *[batch] * 18)


def test_unions_and_the_end_of_a_day() -> None:
    batch = batch_of(
        "SELECT u, TIME '24:00:00' FROM (VALUES (1::UNION(n BIGINT, s VARCHAR)), "
        "(union_value(s := 'a')), (NULL), (union_value(n := 2))) t(u)"
    )
    assert type_name(batch.schema.types[0]) == "UNION(n BIGINT, s VARCHAR)"
    assert rows_of(batch.slice(1)) == [[one, "24:00:00"] for one in ({"s": "a"}, None, {"n": 2})]
    stored = pq.read_table(io.BytesIO(body_of(PARQUET, batch.slice(1))))
    assert stored[0].to_pylist() == ['{"s":"a"}', None, '{"n":2}']


def test_infinite_seconds_never_become_another_time_in_parquet() -> None:
    with pytest.raises(UnsupportedQuery):
        body_of(PARQUET, batch_of("SELECT 'infinity'::TIMESTAMP_S"))


def test_arrow_has_no_types_that_javascript_misreads() -> None:
    def batch(label: str) -> pa.RecordBatch:
        columns = {
            "dictionary": pa.array([label]).dictionary_encode(),
            "view": pa.array([label], pa.string_view()),
            "decimal": pa.array([-1], pa.decimal64(4, 2)),
            "nested": pa.array([[label]], pa.large_list(pa.large_string())),
        }
        return pa.record_batch(columns)

    table = pa.ipc.open_stream(body_of(ARROW, batch("a"), batch("b"))).read_all()
    text = pa.string()
    assert table.schema.types == [text, text, pa.decimal128(4, 2), pa.list_(text)]
    assert table["dictionary"].to_pylist() == ["a", "b"]
    assert rows_of(batch("b")) == [["b", "b", "-1.00", ["b"]]]


def test_duplicate_names_lose_no_column() -> None:
    batch = pa.record_batch([[1], ["x"], [3]], names=["a", "a", "a_1"])
    assert rows_of(batch) == [[1, "x", 3]]
    assert body_of(CSV, batch) == b'"a","a","a_1"\n1,"x",3\n'
    for form in (ARROW, PARQUET):
        table = READERS[form.name][-1](io.BytesIO(body_of(form, batch)))
        assert table.to_pylist() == [{"a": 1, "a_2": "x", "a_1": 3}]


def test_duplicate_names_are_numbered_in_linear_time(monkeypatch: pytest.MonkeyPatch) -> None:
    compared: list[str] = []
    monkeypatch.setattr(types, "folded", lambda name: compared.append(name) or name)
    assert types.portable_schema(pa.schema([("a", pa.int8())] * 200)).names[-1] == "a_199"
    assert len(compared) < 2000


def test_csv_distinguishes_null_from_the_empty_string() -> None:
    assert body_of(CSV, pa.record_batch({"s": ["", None], "n": [None, 1]})) == b'"s","n"\n"",\n,1\n'


@each_format
def test_result_without_rows_is_readable(form: Format) -> None:
    body = body_of(form, batch_of(SAMPLES_SQL).slice(0, 0))
    assert {len(read(io.BytesIO(body))) for read in READERS[form.name]} == {0}


@each_format
def test_pieces_are_bounded_even_if_rows_are_uneven(form: Format) -> None:
    strings = [""] * 100_000 + ["x" * 10_000] * 100
    pieces = pieces_of(form, pa.record_batch({"s": strings, "b": [False] * len(strings)}))
    assert max(map(len, pieces)) <= PIECE_BYTES
    assert len(READERS[form.name][-1](io.BytesIO(b"".join(pieces)))) == len(strings)


@each_format
@pytest.mark.parametrize("width", [1, 2, 3])
def test_body_that_ends_after_any_piece_is_rejected(form: Format, width: int) -> None:
    batch = pa.record_batch({f"c{number}": ["a", "b"] for number in range(width)})
    pieces = pieces_of(form, batch, batch)
    for count in range(1, len(pieces)):
        for read in READERS[form.name]:
            with pytest.raises((ValueError, OSError)):
                read(io.BytesIO(b"".join(pieces[:count]) + form.invalid_ending))


@each_format
@pytest.mark.needs("curl")
def test_saved_response_of_a_failed_query_is_rejected(world: World, form: Format) -> None:
    fail_midway(world)
    done = curl(world, LONG_SQL, form.media_type, "--compressed")
    assert done.returncode != 0
    assert len(done.stdout) > PIECE_BYTES
    for read in READERS[form.name]:
        with pytest.raises((ValueError, OSError)):
            read(io.BytesIO(done.stdout))


def test_parquet_with_several_row_groups_is_complete() -> None:
    batch = pa.record_batch({"s": [f"{number:01000}" for number in range(9000)]})
    file = pq.ParquetFile(io.BytesIO(body_of(PARQUET, batch)))
    assert file.num_row_groups > 1
    assert file.read().equals(pa.table(batch))


@pytest.mark.slow
def test_formats_and_parameters_do_not_import_pandas() -> None:
    script = """if True:
        import sys, pyarrow as pa
        from flightsql_gateway.protocols.http.formats import negotiation, parameters
        from flightsql_gateway.protocols.http.messages import Provenance, Statement
        reader = pa.ipc.open_stream(sys.stdin.buffer.read())
        batches = list(reader)
        for form in negotiation.FORMATS:
            list(form.encode(reader.schema, batches, Provenance((), None)))
        parameters.request_of(Statement("SELECT ?, ?", ["\\n", [1.5] * 500]), None, None)
        assert "pandas" not in sys.modules
    """
    batch = batch_of(SAMPLES_SQL)
    stream = body_of(ARROW, batch, pa.concat_batches([batch] * 20))
    subprocess.run([sys.executable, "-c", script], input=stream, check=True)


@pytest.mark.parametrize(
    ("accept", "expected"),
    [
        ("", JSON),
        ("*/*", JSON),
        ("text/html,application/xhtml+xml,application/xml;q=0.9,image/webp,*/*;q=0.8", JSON),
        ("text/html, image/gif, *; q=.2, */*; q=.2", JSON),
        ("application/json, text/plain, */*", JSON),
        ("*/*, Text/CSV; charset=utf-8", CSV),
        ("text/*", CSV),
        ("text/csv, application/json", CSV),
        ("text/csv;q=0.5, application/vnd.apache.parquet;q=0.6", PARQUET),
        ("application/json;q=0, */*", ARROW),
    ],
)
def test_accept_selects_the_format(accept: str, expected: Format) -> None:
    assert format_for(accept) is expected


def test_unsupported_accept_lists_the_formats(gateway: World) -> None:
    with pytest.raises(InvalidRequest):
        format_for("text/csv;q=0")
    with client_of(gateway.url) as client:
        response = client.get("/v1/query?sql=SELECT+1", headers={"accept": "text/html"})
    assert response.status_code == 406
    assert all(form.media_type in response.json()["detail"] for form in FORMATS)


def test_accept_encoding_selects_gzip() -> None:
    assert all(map(accepts_gzip, ["gzip", "br, GZIP;q=0.1", "*", "identity;q=0.5, gzip"]))
    refusals = ["", "br", "gzip;q=0", "*, gzip; q=0.000", "identity, gzip;q=0.5", "notgzip"]
    assert not any(map(accepts_gzip, refusals))
