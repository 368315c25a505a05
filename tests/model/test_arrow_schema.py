"""Parsing of the Arrow schema in a Parquet footer."""

from __future__ import annotations

import base64
import random
from pathlib import Path

import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq

from accel_dask.model.datasets.arrow_schema import arrow_kinds, arrow_parts, arrow_zones

SCHEMA = pa.schema(
    [
        ("plain", pa.int64()),
        ("é", pa.duration("us")),
        ("fine", pa.timestamp("ns")),
        ("coarse", pa.timestamp("s")),
        ("zoned", pa.timestamp("ns", "UTC")),
        pa.field("flag", pa.bool8()),
        ("deep", pa.struct([("inside", pa.duration("s"))])),
    ],
    metadata={"pandas": "{}"},
)
KINDS = {"é": "DURATION", "fine": "NS", "coarse": "US", "zoned": "TZ", "flag": "BOOL8"}


def encoded(schema: pa.Schema) -> bytes:
    return base64.b64encode(schema.serialize().to_pybytes())


def test_only_types_beyond_parquet_are_reported() -> None:
    assert arrow_kinds(encoded(SCHEMA)) == KINDS


def test_nested_kinds_are_in_order() -> None:
    deep = pa.map_(pa.string(), pa.list_(pa.struct([("n", pa.int8()), ("d", pa.duration("s"))])))
    schema = pa.schema([*SCHEMA, ("map", deep)])
    within = ("", ((("", (("", ()), ("DURATION", ()))),)))
    assert arrow_parts(encoded(schema)) == {
        "deep": (("DURATION", ()),),
        "map": (("", ()), within),
    }


def test_time_zones_are_iana_names() -> None:
    written = {
        "Europe/Berlin": "Europe/Berlin",
        "America/Argentina/Buenos_Aires": "America/Argentina/Buenos_Aires",
        "+02:00": "Etc/GMT-2", "-11:00": "Etc/GMT+11", "+05:30": "", "UTC": "", "+00:00": "",
        "no zone'": "", "x" * 99: "",
    }  # fmt: skip
    schema = pa.schema([(zone, pa.timestamp("us", zone)) for zone in written])
    found = arrow_zones(encoded(pa.schema([*schema, ("plain", pa.timestamp("us"))])))
    assert found == {zone: name for zone, name in written.items() if name}
    assert arrow_zones(b"not base64!") == {}


def test_a_schema_that_pyarrow_cannot_read_is_read(tmp_path: Path) -> None:
    frame = pl.DataFrame({"id": [1], "big": pl.Series([2**100], dtype=pl.Int128)})
    frame.write_parquet(tmp_path / "1.parquet")
    raw = (tmp_path / "1.parquet").read_bytes()
    start = raw.index(b"ARROW:schema") + len("ARROW:schema")
    start = raw.index(b"/////", start)
    length = next(n for n, byte in enumerate(raw[start:]) if not (32 < byte < 127))
    assert arrow_kinds(raw[start : start + length]) == {"big": "INT128"}


def test_invalid_schema_gives_empty_result() -> None:
    assert arrow_kinds(b"") == arrow_kinds(b"not base64!") == arrow_kinds(b"AAAA") == {}


def test_damaged_schemas_never_raise() -> None:
    whole, draw = SCHEMA.serialize().to_pybytes(), random.Random(5)
    for _ in range(2000):
        damaged = bytearray(whole[: draw.randrange(len(whole))] if draw.random() < 0.3 else whole)
        for _ in range(min(len(damaged), 4)):
            damaged[draw.randrange(len(damaged))] = draw.randrange(256)
        arrow_kinds(base64.b64encode(bytes(damaged)))
        arrow_zones(base64.b64encode(bytes(damaged)))


def test_pyarrow_uses_expected_footer_key(tmp_path: Path) -> None:
    pq.write_table(SCHEMA.empty_table(), tmp_path / "1.parquet")
    metadata = pq.read_metadata(tmp_path / "1.parquet").metadata
    assert arrow_kinds(metadata[b"ARROW:schema"]) == KINDS
