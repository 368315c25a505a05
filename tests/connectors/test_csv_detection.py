"""How CSV files are detected and parsed, and the notations of their values."""

from __future__ import annotations

import csv
import io
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any
from unittest.mock import patch

import pyarrow as pa
import pytest
from file_sites import FILES, Site, rows, site, types
from hypothesis import given, settings
from hypothesis import strategies as st
from source_loads import dataset

from accel_dask.connectors.connectivity import check_connectivity
from accel_dask.connectors.files.csv_dialect import Dialect
from accel_dask.connectors.files.csv_files import CsvSource
from accel_dask.connectors.files.text_files import Block, TextFile
from accel_dask.connectors.files.values import Converter, TextType, Values
from accel_dask.errors import NotAcceleratable

__all__ = ["site"]

AB = ["a", "b"]
NUMBERED = ["column1", "column2"]
TABLE = [["1", "x"], ["2", "y"]]


class LineByLine(TextFile):
    """A file whose blocks are as small as possible, so that records span blocks."""

    def blocks(self) -> Iterator[Block]:
        for block in TextFile.blocks(self):
            for number, line in enumerate(block.data.splitlines(keepends=True), block.line):
                yield Block.of(number, line)


def parse(
    text: str, kind: type[TextFile] = TextFile, **options: str
) -> tuple[list[str], list[list[str | None]], str]:
    """Return the column names, the untyped rows and the notices of a file."""
    notices: list[str] = []
    file = kind("a.csv", io.BytesIO(text.encode()).read, frozenset(), notices.append)
    batches = list(CsvSource(dataset("a.csv", "csv", **options)).parse(file))
    columns = ([one.strings.to_pylist() for one in batch.columns.values()] for batch in batches)
    table = [list(row) for batch in columns for row in zip(*batch, strict=True)]
    return list(batches[0].columns), table, " ".join(notices)


LAYOUTS: dict[str, tuple[str, list[str], list[Any], str]] = {
    "numbers only": ("0.5,71.25\n1,70\n", NUMBERED, [["0.5", "71.25"], ["1", "70"]], "=false"),
    "no header": ("1,x\n2,y\n", NUMBERED, TABLE, "header=false"),
    "one row": ("1,x", NUMBERED, TABLE[:1], "header=false"),
    "missing value first": ("NA,1\n2,3\n", NUMBERED, [["NA", "1"], ["2", "3"]], "header=false"),
    "addresses": ("a@b.org,x\nc@d.org,y\n", NUMBERED, [["a@b.org", "x"], ["c@d.org", "y"]],
                  "header=false"),
    "years as names": ("a,2024,2025\nx,1,2\n", ["a", "2024", "2025"], [["x", "1", "2"]], "=false"),
    "a year without values": ("a,2024,2025\nx,1,\n", ["a", "2024", "2025"], [["x", "1", None]],
                              "header=true"),
    "dates as names": ("a,1/2/25\nx,7\n", ["a", "1/2/25"], [["x", "7"]], "header=true"),
    "strings only": ("a,b\nx,y\n", AB, [["x", "y"]], "header=false"),
    "repeated names": ("a,A,a_1\n1,2,3\n", ["a", "A_2", "a_1"], [["1", "2", "3"]], "'A_2'"),
    "Excel's hint": ("sep=:\r\na:b\r\n1:x\r\n2:y\r\n", AB, TABLE, "delimiter=':', skip=1"),
    "comma in the header": ("a, net;b\n1;x\n2;y\n", ["a, net", "b"], TABLE, "delimiter=';'"),
    "bar in the header": ("a|b\n1\n2\n", ["a|b"], [["1"], ["2"]], "one column"),
    "decimal commas": ("1,5;2,5\n3,5;4,5\n", NUMBERED, [["1,5", "2,5"], ["3,5", "4,5"]], "';'"),
    "title": ("Sales\n\na,b\n1,x\n2,y\n", AB, TABLE, "skip=2"),
    "long title": ("One\nTwo\nThree\nFour\na;b\n1;x\n2;y\n", AB, TABLE, "skip=4"),
    "padded title": ("Sales,\n,\na,b\n1,x\n2,y\n", AB, TABLE, "skip=2"),
    "metadata": ("unit,kg,net\n\na,b\n1,x\n2,y\n", AB, TABLE, "skip=2"),
    "leading comments": ('# one, two\n# "3, 4, 5\na,b\n1,x\n2,y\n', AB, TABLE, "skip=2"),
    "inner comments": ("a,b\n1,x\n# later\n2,y\n", AB, TABLE, "comment='#'"),
    "hash as data": ("#,b\n#1,x\n2,y\n", ["#", "b"], [["#1", "x"], ["2", "y"]], "header=true"),
    "hash as a name": ("#,b\n1,x\n2,3\n", ["#", "b"], [["1", "x"], ["2", "3"]], "header=true"),
    "unnamed index": (",b\n1,x\n2,3\n", ["column1", "b"], [["1", "x"], ["2", "3"]], "header=true"),
    "backslashes": ('a,b\n1,"x\\",y"\n2,"C:\\temp\\\\"\n', AB, [["1", 'x",y'], ["2", "C:\\temp\\"]],
                    "escape"),
    "final backslash": ('a,b\n1,"C:\\"\n', AB, [["1", "C:\\"]], "header=true"),
    "single quotes": ("'a','b'\n1,'x,z'\n2,'it''s'\n", AB, [["1", "x,z"], ["2", "it's"]], "quote="),
    "apostrophes": ("a,b\n1,'90s\n2,boys'\n", AB, [["1", "'90s"], ["2", "boys'"]], "header=true"),
    "spaces around quotes": ('"a", "b"\n1, "x,z" \n2, y\n', AB, [["1", "x,z"], ["2", " y"]],
                             "header=true"),
    "delimiter after rows": ("a,b\n1,x,\n", [*AB, "column3"], [["1", "x", None]], "fewer"),
    "formulas among numbers": ("1+1=\n2+2=\n" + "3\n" * 9, ["1+1="], [["2+2="], *[["3"]] * 9],
                               "header=false"),
    "title with a comma": ("One\nTwo, too\nThree\nFour\na,b,c\n1,x,z\n", [*AB, "c"],
                           [["1", "x", "z"]], "skip=4"),
    "IP addresses": ("10.100.200.250\n10.0.0.1\n", ["column1"], [["10.100.200.250"], ["10.0.0.1"]],
                     "header=false"),
    "semicolon in a value": ("1, x;\n2, y;\n", NUMBERED, [["1", " x;"], ["2", " y;"]], "','"),
    "needless single quotes": ("'a', 'b'\n'1', 'x'\n'2', 'y'\n", AB, TABLE, "quote="),
    "delimiter after header": ("a,b,\n1,x\n2,y\n", AB, TABLE, "header=true"),
    "carriage returns": ("a\tb\r1\tx\r2\ty", AB, TABLE, "delimiter=tab"),
}  # fmt: skip


@pytest.mark.parametrize("case", LAYOUTS)
def test_layout_is_detected_and_reported(case: str) -> None:
    text, names, table, notice = LAYOUTS[case]
    found = parse(text)
    assert found[:2] == (names, table)
    assert notice in found[2]


@pytest.mark.parametrize(
    ("text", "options", "names"),
    [
        ("7,8\n1,x\n2,y\n", {"header": "true"}, ["7", "8"]),
        ("p,q\na,b\n1,x\n2,y\n", {"skip": "1"}, AB),
        ("a b\n% c d\n1 x\n2 y\n", {"comment": "%", "delimiter": "space"}, AB),
        ("a§b\n1§x\n2§y\n", {"delimiter": "§"}, AB),
    ],
)
def test_options_override_detection(text: str, options: dict[str, Any], names: list[str]) -> None:
    assert parse(text, **options)[:2] == (names, TABLE)


@pytest.mark.parametrize("kind", [TextFile, LineByLine])
@pytest.mark.parametrize("bad", ['3,"open', '3,"x"y', "3", "3,4,5", '3,"open\n4,"x"'])
def test_malformed_row_after_the_sample_is_refused_with_its_line(
    kind: type[TextFile], bad: str
) -> None:
    good = f'1,"two\r\n{"x" * 1000}"\r\n\r\n' * 70
    with pytest.raises(NotAcceleratable, match=r"a\.csv, line 213:"):
        parse(f"Title\na,b\n{good}{bad}\n5,6\n", kind)


@pytest.mark.parametrize(
    ("text", "line"),
    [('"a,b\n1,2\n3,4\n', 1), ('a,"b"c\nd,e\n1,2\n', 1), ("a,b\n1\n2\n", 2), ("1,2\n3\n4,5\n", 2),
     ("1\n2,3\n4,5\n", 2), ("a,b\n1,2,3\n4,5,6\n", 2)],
)  # fmt: skip
def test_detection_does_not_hide_a_malformed_row(text: str, line: int) -> None:
    with pytest.raises(NotAcceleratable, match=rf"a\.csv, line {line}:"):
        parse(text)


@pytest.mark.parametrize("kind", [TextFile, LineByLine])
def test_detected_comment_character_does_not_drop_a_later_row(kind: type[TextFile]) -> None:
    text = "a,b\n# note\n" + "1,x\n" * 400 + '2,"y\n#3,z"\n#4,z\n'
    with pytest.raises(NotAcceleratable, match=r"line 405: .*'comment'"):
        parse(text, kind)
    assert parse(text, kind, comment="#")[1][-1] == ["2", "y\n#3,z"]


@pytest.mark.parametrize("kind", [TextFile, LineByLine])
def test_backslash_escape_after_the_sample_is_detected(kind: type[TextFile]) -> None:
    padding, escaped = f"1,{'x' * 1000}\n" * 70, '2,"a \\"b\\""\n'
    _, table, notices = parse(f"a,b\n0,C:\\temp\n{padding}{escaped}", kind)
    assert (table[0][1], table[-1][1]) == ("C:\\temp", 'a "b"')
    assert "escape=backslash" in notices
    # It is too late if a value that has already been read would change.
    with pytest.raises(NotAcceleratable, match="line 73"):
        parse(f"a,b\n0,\\\\server\n{padding}{escaped}", kind)


@settings(max_examples=40, deadline=None)
@given(
    table=st.lists(st.lists(st.text('a,"\\ \n\r#é', max_size=4), min_size=2, max_size=2)),
    escape=st.sampled_from([None, "\\"]),
    ending=st.sampled_from(["\n", "\r\n"]),
    kind=st.sampled_from([TextFile, LineByLine]),
)
def test_values_survive_writing_and_parsing(
    table: list[list[str]], escape: str | None, ending: str, kind: type[TextFile]
) -> None:
    text = io.StringIO(newline="")
    writer = csv.writer(
        text,
        quoting=csv.QUOTE_ALL,
        escapechar=escape,
        doublequote=not escape,
        lineterminator=ending,
    )
    writer.writerows([AB, *table])
    options = {"delimiter": ",", "escape": escape or "none", "header": "true", "skip": "0"}
    with patch(f"{FILES}.csv_files._SAMPLE_CHARACTERS", 1):
        found = parse(text.getvalue(), kind, **options)
    assert found[1] == [[value or None for value in row] for row in table]


@settings(max_examples=500, deadline=None)
@given(text=st.text('a,"" \n\ré', max_size=9), delimiter=st.sampled_from(", "))
def test_text_is_plain_only_if_the_grammar_accepts_it(text: str, delimiter: str) -> None:
    dialect, data = Dialect(delimiter), f"{text}\n".encode()
    with patch.object(Dialect, "_are_quotes_at_edges", return_value=False):
        expected = dialect.is_plain(data)
    assert dialect.is_plain(data) == expected


TEN = datetime(2025, 3, 1, 10, tzinfo=UTC)
NOTATIONS: list[tuple[list[str], Any]] = [
    (["2025-03-01 10:00:00 UTC"], TEN),
    (["2025-03-01 10:00:00 +0000 UTC"], TEN),
    (["2025-03-01 02:00:00.000 -0800"], TEN),
    (["2025-03-01 11:00:00 +01:00"], TEN),
    (["01/Mar/2025:11:00:00 +0100"], TEN),
    (["Sat, 01 Mar 2025 10:00:00 +0000"], TEN),
    (["2025-03-01 10:00:00,250"], TEN.replace(tzinfo=None, microsecond=250_000)),
    (["2025/03/01 10:00:00"], TEN.replace(tzinfo=None)),
    (["3/1/2025 10:00", "3/13/2025 9:05"], TEN.replace(tzinfo=None)),
    (["01/03/2025", "13/03/2025"], date(2025, 3, 1)),
    (["1.234,5", "7"], 1234.5),
    (["1,234", "0,5"], 1.234),
    (["1,234", "2,345.5"], 1234.0),
    (["9,007,199,254,740,993"], 2**53 + 1),
    ([" 7 "], 7),
]
STRINGS = [
    ["1,234"], ["192.168.100.200"], ["01/03/2025"], ["1,5", "2.5"], ["13/03/2025", "epoch"],
    ["2025-03-01 10:00:00 PST"], ["2025-03-01 10:00:00 GMT+2"], ["9.007.199.254.740.993,5"],
    ["+1.5"], ["12:30"],
]  # fmt: skip


def test_notations_are_converted_or_reported(site: Site) -> None:
    columns = [values for values, _ in NOTATIONS] + STRINGS
    lines = [[f"c{n}" for n in range(len(columns))], *([v[n] for v in columns] for n in (0, -1))]
    site.write("a.csv", "\n".join(map("\t".join, lines)))
    planned = site.publish("csv")
    expected = [value for _, value in NOTATIONS] + [values[0] for values in STRINGS]
    assert [(type(v), v) for v in rows(planned)[0]] == [(type(v), v) for v in expected]
    reported = {name for text in planned.notices for name in text.partition(":")[0].split(", ")}
    assert reported >= {"c8", "c9", "c10", "c11", "c12", "c13", *lines[0][len(NOTATIONS) :]}


def test_point_is_ambiguous_next_to_decimal_commas(site: Site) -> None:
    site.write("a.csv", "price;count\n1,5;1.234\n")
    assert rows(site.publish("csv")) == [(1.5, "1.234")]
    assert rows(site.publish("csv", decimal=",")) == [(1.5, 1234)]
    site.write("a.csv", "price;count\n1 234,50;7\n")
    planned = site.publish("csv", decimal=",", thousands="space", schema="price DECIMAL(9,2)")
    assert rows(planned) == [(Decimal("1234.50"), 7)]


def test_refresh_keeps_the_header_and_the_notations(site: Site) -> None:
    site.write("a.csv", "day;2025\n13/02/2025;0,5\n")
    site.publish("csv")
    site.write("a.csv", "day;2025\n01/02/2025;1.234\n")
    assert rows(site.publish("csv")) == [(date(2025, 2, 1), 1234)]
    site.write("a.csv", "day;2025\n;1\n")
    assert list(types(site.publish("csv"))) == ["day", "2025"]


def test_values_after_the_sample_decide(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(f"{FILES}.text_files._BATCH_BYTES", 8)
    monkeypatch.setattr(f"{FILES}.csv_files._SAMPLE_CHARACTERS", 40)
    monkeypatch.setattr(f"{FILES}.inference.SAMPLE_ROWS", 1)
    start = "id,day,late\n" + "1,01/02/2025,\n" * 4
    site.write("a.csv", f"{start}2,02/13/2025,5\n")
    assert list(types(site.publish("csv")).values()) == ["BIGINT", "DATE", "BIGINT"]
    site.write("b.csv", f"{start}{2**70},,\n")
    assert rows(site.publish("csv", "b.csv"))[-1][0] == str(2**70)
    site.write("a.jsonl", '{"first": 1}\n' * 3 + '{"late": 2}\n')
    assert rows(site.publish("jsonl"))[-1] == (None, 2)


def test_later_file_with_another_layout_is_reported(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"{FILES}.inference.SAMPLE_ROWS", 1)
    for name in "abc":
        site.write(f"{name}.csv", "a,b\n1,x\n")
    site.write("d.csv", "Title\nb;a\ny;2\n")
    first, later = site.publish("csv").notices
    assert "delimiter=','" in first
    assert all(part in later for part in ("d.csv", "delimiter=';'", "skip=1"))
    assert first in [step.told for step in check_connectivity(site.dataset("csv")).steps]


@pytest.mark.parametrize(
    ("kind", "texts"),
    [
        ("BOOLEAN", ["True", "FALSE"]),
        ("BIGINT", ["-0", "-9223372036854775808"]),
        ("DOUBLE", ["0.1", "1.", ".5", "2.2250738585072011e-308", "0.30000000000000004441"]),
        ("DATE", ["0001-01-01", "2024-02-29", "9999-12-31"]),
        ("TIMESTAMP", ["1969-12-31T23:59:59.999999", "2025-01-02", "2025-01-02 03:04"]),
        ("TIMESTAMP WITH TIME ZONE", ["2025-01-02 03:04:05-0330", "2025-01-02T03:04:05.5+14"]),
    ],
)
def test_arrow_and_duckdb_convert_alike(
    kind: str, texts: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    values = Values.fields(pa.array(texts))
    with closing(Converter(lambda _: None)) as converter:
        by_arrow = converter.convert(values, TextType(kind), is_declared=False)
        monkeypatch.setattr(f"{FILES}.values._ARROW_CASTS", frozenset())
        assert by_arrow == converter.convert(values, TextType(kind), is_declared=False)
    assert not by_arrow.null_count


@given(
    lines=st.lists(st.text("aé€😀,", max_size=6), min_size=1, max_size=8),
    ending=st.sampled_from(["\n", "\r\n", "\r"]),
    size=st.integers(1, 9),
    damage=st.sampled_from([b"", b"\0", b"\xe9", b"\xed\xa0\x80"]),
)
def test_blocks_are_whole_lines_however_the_file_is_read(
    lines: list[str], ending: str, size: int, damage: bytes
) -> None:
    data = "".join(line + ending for line in lines).encode()
    stream = io.BytesIO(data + damage + ending.encode() * bool(damage))
    file = TextFile("a.csv", lambda _: stream.read(size), frozenset(), print)
    if damage:
        with pytest.raises(NotAcceleratable, match=f"line {len(lines) + 1}: The line is not valid"):
            list(file.blocks())
        return
    found = [
        numbered
        for block in file.blocks()
        for numbered in enumerate(block.text.splitlines(keepends=True), block.line)
    ]
    assert found == [(number, line + ending) for number, line in enumerate(lines, 1)]
