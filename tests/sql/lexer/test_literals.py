"""No part of a literal or comment remains in a statement that is logged."""

from __future__ import annotations

import duckdb
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from accel_dask.sql.lexer.redaction import without_literals

MARKERS = ("ZQ", "7")
"""Each generated value contains one of these, and nothing else in a statement does."""
CONTENTS = st.lists(
    st.sampled_from(["'", '"', "`", "\\", "$$", "--", "-- ", "#", "/*", "*/", "\n", " ", "?", ")"]),
    max_size=4,
).map(lambda noise: "ZQ" + "ZQ".join(noise) + "ZQ")
NUMBERS = ("7", "7.", ".75", "7.7", "7e7", "7E+7", "7.7e-7", ".7e7", "770_700", "0x7F7", "0b17")


def quote(mark: str, text: str) -> str:
    return mark + text.replace(mark, mark * 2) + mark


def escape(mark: str, text: str) -> str:
    return mark + text.replace("\\", "\\\\").replace(mark, "\\" + mark) + mark


def spellings(dialect: str, text: str) -> list[str]:
    """Return the literals and comments of `dialect` that contain `text`."""
    line, block = text.replace("\n", ""), text.replace("*", "")
    common = [f"x -- {line}\n", f"x/*{block}*/", "x'77'", "B'7'", *NUMBERS]
    if dialect == "mysql":
        doubled = text.replace("\\", "\\\\")
        return [
            *(f(mark, one) for f, one in ((quote, doubled), (escape, text)) for mark in "'\""),
            "_utf8mb4" + escape("'", text), "N" + escape("'", text), f"x#{line}\n",
            "x--" + escape("'", text + "\n"), f"x /*! + {escape(chr(39), text)} */", *common,
        ]  # fmt: skip
    escaped = escape("'", text)
    return [
        quote("'", text), "DATE" + quote("'", text), "U&" + quote("'", text), f"E{escaped}",
        f"e{escaped} -- ZQ\n {escaped}", f"$a${text}$a$", f"$€${text}$€$",
        f"$${text.replace('$', '')}$$", f"x /* /* {block} */ {block} */", *common,
    ]  # fmt: skip


@pytest.mark.property
@pytest.mark.parametrize("dialect", ["duckdb", "postgres", "mysql"])
@settings(max_examples=60)
@given(first=CONTENTS, second=CONTENTS, data=st.data())
def test_no_marker_remains(dialect: str, first: str, second: str, data: st.DataObject) -> None:
    name_mark = "`" if dialect == "mysql" else '"'
    for one in spellings(dialect, first):
        other = data.draw(st.sampled_from(spellings(dialect, second)))
        name = quote(name_mark, f"(it's = {one})" if len(first) % 2 else f"f({one})")
        sql = f"SELECT kept, f({one}) AS {name} FROM t1 WHERE a=-{other}"
        shortened = sql[: data.draw(st.integers(13, len(sql)))]
        for text in (sql, shortened):
            redacted = without_literals(text, dialect)
            assert not any(marker in redacted for marker in MARKERS), (text, redacted)
            assert redacted.startswith("SELECT kept, ")
        assert "/*!" in sql or " FROM t1 WHERE a=-" in without_literals(sql, dialect)


@pytest.mark.parametrize(
    "expression",
    ["'ZQ'", "e'ZQ\\'ZQ'", '$$ZQ"ZQ$$', "7e7", "770_700 + .75", "\"it's\" = 'ZQ'", "['ZQ', '7']"],
)
def test_literal_is_removed_from_the_name_that_duckdb_generates(expression: str) -> None:
    with duckdb.connect() as database:
        (name,) = database.sql(f"""SELECT {expression} FROM (SELECT 'a' AS "it's")""").columns
    redacted = without_literals(f"SELECT {quote(chr(34), name)} FROM t")
    assert not any(marker in redacted for marker in MARKERS), redacted


@pytest.mark.parametrize(
    ("text", "redacted"),
    [
        (
            """SELECT 'Ann B' AS "Ann B", x AS "y" ORDER BY "Ann B" """,
            """SELECT ? AS "?", x AS "y" ORDER BY "?" """,
        ),
        ("a = 1 AND b = 'O'Neil' AND c = 'x'", "a = ? AND b = ?"),
        ("SELECT 1 -- the patient's name is Ann", "SELECT ?  "),
    ],
)
def test_value_outside_a_literal_is_removed(text: str, redacted: str) -> None:
    assert without_literals(text) == redacted


@pytest.mark.parametrize(
    ("dialect", "text", "redacted"),
    [
        ("postgres", r"SELECT E'a\'b', $x$c'd$x$, 1.5e+3, t1.a -- e", "SELECT ?, ?, ?, t1.a  "),
        ("duckdb", """SELECT x AS "f('a')" /* b /* c */ d */""", 'SELECT x AS "f(?)"  '),
        ("mysql", r"""SELECT 'a\'b', "c", 0x1F, t1.`d'e'` # f""", "SELECT ?, ?, ?, t1.`d?`  "),
        ("mysql", 'SELECT "Ann" ORDER BY `Ann`', "SELECT ? ORDER BY `?`"),
    ],
)
def test_literals_of_each_dialect_are_removed(dialect: str, text: str, redacted: str) -> None:
    assert without_literals(text, dialect) == redacted
