"""Run collections of statements on a gateway, and compare the results with a real server's.

Each folder in DIRECTORY is one collection. It contains a file TABLE.parquet for each table, and
the file `statements.pickle`. That file is a list of dictionaries with the keys `sql`, `columns`
(pairs of a name and a type code) and `rows`, as psycopg or PyMySQL returned them from the real
server. Loading a pickle can run code, so use only collections that you have built.

Examples:
    python scripts/run_statements.py postgres collections/postgres
    python scripts/run_statements.py mysql collections/mysql --summary
    python scripts/run_statements.py mysql collections/mysql --matching 'date_format|regexp'
"""

# ruff: noqa: T201
from __future__ import annotations

import argparse
import math
import os
import pickle
import re
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parent.parent / "tests" / "support"))

import psycopg
import pyarrow.parquet as pq
import pymysql
import sqlglot
from gateway_world import World
from sqlglot import exp

from accel_dask.model.member import WireProtocol
from accel_dask.model.tenant import Quota

Rows = Sequence[Sequence[Any]]
QUOTA = Quota(deadline_ms=20_000, queue_wait_ms=20_000)
# Constructs whose result can depend on the order in which a server reads the rows.
UNORDERED = re.compile(
    r"\b(limit|fetch|distinct\s+on|row_number|ntile|lag|lead|first_value|last_value|nth_value"
    r"|rows|string_agg|array_agg|jsonb?_agg|group_concat|any_value)\b",
    re.IGNORECASE,
)
# MySQL's type codes that drivers convert to the same class: integers, floats, decimals, strings.
MYSQL_CLASSES = ({1, 2, 3, 8, 9, 13}, {4, 5}, {0, 246}, {7, 12}, {15, *range(247, 255)})


class Verdict(Enum):
    """The outcome of one statement."""

    SAME = "same rows"
    REFUSED = "refused"
    WRONG = "wrong rows"
    WRONG_ORDER = "wrong order"
    COLLATION = "other order, which the collation of strings could explain"
    TIES = "other order, which ties could explain"
    PICKS = "other rows, which ties or unordered picks could explain"
    TYPES = "wrong column types (counted in addition)"


@dataclass(frozen=True)
class Finding:
    """A verdict on a statement. Findings with the same `cause` are reported together."""

    verdict: Verdict
    sql: str
    detail: str = ""
    cause: str = ""


def comparable(value: Any) -> Any:
    """Return a hashable form of a value in which numbers have 12 significant digits."""
    if isinstance(value, list | tuple):
        return tuple(map(comparable, value))
    if isinstance(value, dict):
        return tuple((key, comparable(item)) for key, item in sorted(value.items()))
    if isinstance(value, float | Decimal):
        if math.isfinite(value) and value == int(value) and abs(value) < 2**53:
            return int(value)
        return "NaN" if math.isnan(value) else float(f"{float(value):.12g}")
    return value


def sort_columns(tree: exp.Expression, names: list[str]) -> list[int]:
    """Return the positions of the leading ORDER BY keys that are columns of the result."""
    selected = [] if tree.is_star else [one.unalias() for one in tree.selects]
    positions = []
    for ordered in tree.args["order"].expressions:
        key = ordered.this
        if key.is_int:
            positions.append(int(key.name) - 1)
        elif isinstance(key, exp.Column) and not key.table and names.count(key.name.lower()) == 1:
            positions.append(names.index(key.name.lower()))
        elif key in selected:
            positions.append(selected.index(key))
        else:
            break
    return positions


def has_loose_column(tree: exp.Expression) -> bool:
    """Return whether a grouped query selects a column that is neither grouped nor aggregated."""
    for select in tree.find_all(exp.Select):
        group = select.args.get("group")
        if group or any(one.find(exp.AggFunc) for one in select.selects):
            keys = {one.name.lower() for one in group.find_all(exp.Column)} if group else set()
            plain = [one.unalias() for one in select.selects]
            if any(isinstance(one, exp.Column) and one.name.lower() not in keys for one in plain):
                return True
    return False


def compare_rows(dialect: str, sql: str, names: list[str], ours: Rows, real: Rows) -> Finding:
    """Compare two results as multisets, and then in the order that ORDER BY determines."""
    got, wanted = comparable(ours), comparable(real)
    if got == wanted:
        return Finding(Verdict.SAME, sql)
    try:
        tree = sqlglot.parse_one(sql, dialect=dialect)
    except sqlglot.errors.SqlglotError:
        tree = exp.Select()
    extra, missing = Counter(got) - Counter(wanted), Counter(wanted) - Counter(got)
    if extra or missing:
        is_open = UNORDERED.search(sql) or (dialect == "mysql" and has_loose_column(tree))
        detail = f"{len(got)} rows for {len(wanted)}: {[*extra][:2]} instead of {[*missing][:2]}"
        return Finding(Verdict.PICKS if is_open else Verdict.WRONG, sql, detail)
    if not tree.args.get("order"):
        return Finding(Verdict.SAME, sql)
    keys = sort_columns(tree, names)
    for number, (row, other) in enumerate(zip(got, wanted, strict=True), 1):
        for at in keys:
            if row[at] != other[at]:
                are_strings = isinstance(row[at], str) and isinstance(other[at], str)
                detail = f"row {number} has {row[at]!r} instead of {other[at]!r}"
                return Finding(
                    Verdict.COLLATION if are_strings else Verdict.WRONG_ORDER, sql, detail
                )
    is_checked = len(keys) == len(tree.args["order"].expressions)
    return Finding(Verdict.SAME if is_checked else Verdict.TIES, sql)


def is_same_type(dialect: str, ours: int, real: int) -> bool:
    """Return whether a driver converts the values of both type codes to the same class."""
    # Parquet has only one string type, which stands for PostgreSQL's text, char and varchar.
    classes = MYSQL_CLASSES if dialect == "mysql" else ({25, 1042, 1043}, {1009, 1014, 1015})
    return ours == real or any({ours, real} <= codes for codes in classes)


def check(dialect: str, connection: Any, statement: dict[str, Any]) -> Iterator[Finding]:
    """Run one statement, and yield the verdict on its rows and any verdict on its types."""
    sql = statement["sql"]
    try:
        with connection.cursor() as cursor:
            cursor.execute(sql)
            rows, codes = cursor.fetchall(), [column[1] for column in cursor.description]
    except (psycopg.Error, pymysql.Error) as error:
        message = str(error.args[-1]).partition("\n")[0]
        cause = re.sub(r"\"[^\"]*\"|'[^']*'|`[^`]*`|\d+", "_", message)[:90]
        yield Finding(Verdict.REFUSED, sql, message, cause)
        return
    names = [name.lower() for name, _ in statement["columns"]]
    yield compare_rows(dialect, sql, names, rows, statement["rows"])
    for code, (name, real) in zip(codes, statement["columns"], strict=False):
        if not is_same_type(dialect, code, real):
            yield Finding(Verdict.TYPES, sql, f"column {name}", f"type {code} instead of {real}")
            break


def run_collection(dialect: str, folder: Path, matching: str) -> Iterator[Finding]:
    """Serve the tables of a collection on a new gateway, and check its statements."""
    statements = pickle.loads((folder / "statements.pickle").read_bytes())
    statements = [one for one in statements if re.search(matching, one["sql"], re.IGNORECASE)]
    if not statements:
        return
    with closing(World(protocol=WireProtocol(dialect))) as world:
        token = world.tenant("analyst", QUOTA)
        tables = {file.stem: (1, [pq.read_table(file)]) for file in folder.glob("*.parquet")}
        world.serve("analyst", tables).database.execute("SET GLOBAL TimeZone = 'UTC'")
        world.start()
        login = {"host": "127.0.0.1", "port": world.port, "user": "analyst", "password": token}
        if dialect == "mysql":
            connection = pymysql.connect(**login, autocommit=True)
        else:
            connection = psycopg.connect(**login, dbname="accel", autocommit=True)
        with connection:
            for statement in statements:
                yield from check(dialect, connection, statement)


def print_details(findings: list[Finding], width: int) -> None:
    """Print the statements of each verdict, with the most frequent cause first."""
    for verdict in list(Verdict)[1:]:
        causes = defaultdict(list)
        for finding in findings:
            if finding.verdict is verdict:
                causes[finding.cause].append(finding)
        for cause, group in sorted(causes.items(), key=lambda item: -len(item[1])):
            print(f"\n== {len(group)} {verdict.value}{cause and ': '}{cause}")
            for finding in group:
                print(f"- {' '.join(finding.sql.split())[:width]}\n    {finding.detail[:width]}")


def main() -> None:
    """Run the collections that the command line names, and print the report."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("dialect", choices=["postgres", "mysql"])
    parser.add_argument("directory", type=Path, help="a folder of collections")
    parser.add_argument("--summary", action="store_true", help="print counts, and no statements")
    parser.add_argument("--matching", default="", help="run only statements that match a regex")
    parser.add_argument("--width", type=int, default=400, help="characters shown per statement")
    options = parser.parse_args()
    findings = [
        finding
        for file in sorted(options.directory.glob("*/statements.pickle"))
        for finding in run_collection(options.dialect, file.parent, options.matching)
    ]
    counts = Counter(finding.verdict for finding in findings)
    total = len(findings) - counts[Verdict.TYPES]
    if not total:
        parser.error(f"{options.directory} has no matching statement in */statements.pickle.")
    if not options.summary:
        print_details(findings, options.width)
    print(f"\n{total} statements")
    for verdict in Verdict:
        print(f"{counts[verdict]:5} {counts[verdict] / total:6.1%}  {verdict.value}")


if __name__ == "__main__":
    main()
    sys.stdout.flush()
    os._exit(0)  # The interpreter aborts if it exits while the last executor closes its DuckDB.
