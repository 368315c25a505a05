"""The SQL writers for the supported fallback engines.

Differential tests run each writer's SQL and compare the results with DuckDB's. A writer without
such tests is marked as unverified. An operator must explicitly enable an unverified writer.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from accel_dask.errors import ConfigError, NotPortable
from accel_dask.sql.fallback.regular_expressions import (
    can_match_empty,
    java_pattern,
    java_replacement,
)
from accel_dask.sql.fallback.tree import Node, OrderKey, ScannedColumn, reads_column
from accel_dask.sql.fallback.write import Feature, Writer
from accel_dask.sql.types import BIGINT, TIMESTAMP, TIMESTAMPTZ, VARCHAR, Kind, Type, decimal


class PostgresWriter(Writer):
    """Writes SQL for PostgreSQL.

    The SQL compensates for two behaviors of PostgreSQL. First, PostgreSQL's tables can contain NaN,
    whereas accel-dask loads NaN as NULL. Second, PostgreSQL's string comparisons depend on the
    locale.
    """

    name = "postgres"
    division = "/"
    features = frozenset(Feature) - {Feature.TIME_ZONES}

    def type_name(self, kind: Type, size: int) -> str:
        plain = {Kind.FLOAT: "DOUBLE PRECISION", Kind.TEXT: "TEXT"}
        return plain.get(kind.kind) or super().type_name(kind, size)

    def text_literal(self, value: str) -> str:
        return f'({self.text(value)} COLLATE "C")'

    def cast(self, text: str, kind: Type, size: int = 63) -> str:
        written = super().cast(text, kind, size)
        return f'({written} COLLATE "C")' if kind == VARCHAR else written

    def scanned(self, column: ScannedColumn) -> str:
        name = self.quote(column.name)
        if column.type.kind is Kind.TEXT:
            return f'({name} COLLATE "C")'
        if column.type.kind is Kind.FLOAT:
            return f"NULLIF({name}, CAST('NaN' AS DOUBLE PRECISION))"
        return name

    def same(self, node: Node) -> str:
        # PostgreSQL cannot hash IS NOT DISTINCT FROM. A join on it takes quadratic time, and a FULL
        # JOIN is rejected. Arrays of one type can be hashed, and their NULLs are equal.
        def array(one: Node) -> str:
            sql, is_numeric = self.expression(one), one.type.kind in {Kind.INTEGER, Kind.DECIMAL}
            item = f"CAST({sql} AS NUMERIC)" if is_numeric else self.cast(sql, one.type)
            return f"ARRAY[{item}]"

        if not all(map(reads_column, node.args)):
            return super().same(node)
        return f"({' = '.join(map(array, node.args))})"

    def shifted(self, node: Node) -> str:
        return f"({self.expression(node.args[0])} + INTERVAL '{node.numbers[0]} {node.text}')"

    def add_days(self, node: Node) -> str:
        return f"({self.expression(node.args[0])} + ({node.text}))"

    def days_between(self, node: Node) -> str:
        left, right = (self.expression(argument) for argument in node.args)
        return f"CAST(({left} - {right}) AS BIGINT)"

    def seconds_between(self, node: Node) -> str:
        left, right = (self.expression(argument) for argument in node.args)
        return f"CAST(EXTRACT(EPOCH FROM ({left} - {right})) AS BIGINT)"


class TrinoWriter(Writer):
    """Writes SQL for Trino.

    The SQL compensates for several behaviors of Trino. TIMESTAMP has milliseconds by default. -0.0
    sorts before 0.0. Every comparison with NaN is false, whereas in DuckDB NaN is the largest
    number. Stored NaNs are read as NULL, and infinities, from which NaN could be computed, make the
    query fail.
    """

    name = "trino"
    as_of = "FOR VERSION AS OF {}"
    division = "/"
    features = frozenset(Feature)

    def type_name(self, kind: Type, size: int) -> str:
        times = {TIMESTAMP: "TIMESTAMP(6)", TIMESTAMPTZ: "TIMESTAMP(6) WITH TIME ZONE"}
        return times.get(kind) or super().type_name(kind, size)

    def casted(self, node: Node) -> str:
        # Each of Trino's values has a zone of its own, which a plain cast would use.
        if node.args[0].type == TIMESTAMPTZ:
            return self.cast(f"at_timezone({self.expression(node.args[0])}, 'UTC')", node.type)
        return super().casted(node)

    def literal(self, node: Node) -> str:
        if node.type.kind is Kind.DECIMAL:  # a server can be set to read 1.5 as a DOUBLE
            return self.cast(f"DECIMAL '{node.text}'", node.type, node.size)
        return super().literal(node)

    def limited(self, limit: int | None, offset: int) -> str:
        return super().limited(None, offset) + super().limited(limit, 0)

    def scanned(self, column: ScannedColumn) -> str:
        name = self.quote(column.name)
        if column.type.kind is not Kind.FLOAT:
            return name
        failure = self.text(f"The column {column.name} has an infinite value.")
        return (
            f"CASE WHEN is_nan({name}) THEN NULL WHEN is_infinite({name}) THEN fail({failure}) "
            f"ELSE CAST({name} AS DOUBLE) + 0e0 END"
        )

    def expression(self, node: Node) -> str:
        written = super().expression(node)
        is_signed = node.op in {"neg", "mul", "div", "checked_div"} and node.type.kind is Kind.FLOAT
        return f"({written} + 0e0)" if is_signed else written

    def checked_division(self, node: Node) -> str:
        left, right = (self.expression(argument) for argument in node.args)
        failure = "fail('Division by zero. Use x / nullif(y, 0).')"
        return f"({left} / IF({right} = 0, {failure}, {right}))"

    def aggregate(self, node: Node, argument: str, over: str = "") -> str:
        written = super().aggregate(node, argument, over)
        if node.op != "sum" or node.type.kind is Kind.FLOAT:
            return written
        # Trino's sum has 38 digits, which would leave none for further arithmetic.
        return self.cast(written, decimal(node.digits, node.type.scale), node.digits)

    def shifted(self, node: Node) -> str:
        (count,), unit = node.numbers, node.text
        return f"date_add('{unit}', {count}, {self.expression(node.args[0])})"

    def add_days(self, node: Node) -> str:
        return f"date_add('day', {node.text}, {self.expression(node.args[0])})"

    def days_between(self, node: Node) -> str:
        end, start = (self.expression(argument) for argument in node.args)
        return f"date_diff('day', {start}, {end})"

    def seconds_between(self, node: Node) -> str:
        end, start = (self.expression(argument) for argument in node.args)
        return f"date_diff('second', {start}, {end})"

    def regexp(self, node: Node) -> str:
        value = self.expression(node.args[0])
        if node.op == "regexp_matches":
            return f"regexp_like({value}, {self.text(java_pattern(node.text))})"
        original, replacement, flags = node.text.split("\0")
        pattern, replacement = java_pattern(original), java_replacement(original, replacement)
        if not flags:  # Trino replaces every match, but an anchored pattern has only one
            pattern, replacement = rf"\A(?<before>[\s\S]*?){pattern}", "${before}" + replacement
        elif can_match_empty(original):
            self.unsupported(f"replacing every match of {original!r}, which can be empty")
        return f"regexp_replace({value}, {self.text(pattern)}, {self.text(replacement)})"


class SparkWriter(Writer):
    """Writes Spark SQL for Sail, a Spark-compatible engine.

    The SQL compensates for several behaviors of Sail. In strings, Sail drops doubled quotes and
    treats a backslash as an escape character. Integers wrap around on overflow. TIMESTAMP has a
    time zone. -0.0 is less than 0.0.
    """

    name = "spark"
    as_of = "VERSION AS OF {}"

    def quote(self, name: str) -> str:
        return "`" + name.replace("`", "``") + "`"

    def text(self, value: str) -> str:
        return "'" + value.replace("\\", "\\\\").replace("'", "\\'") + "'"

    def type_name(self, kind: Type, size: int) -> str:
        plain = {Kind.TEXT: "STRING", Kind.TIMESTAMP: "TIMESTAMP_NTZ"}
        return plain.get(kind.kind) or super().type_name(kind, size)

    def timestamp(self, value: str) -> str:
        return f"TIMESTAMP_NTZ '{value}'"

    def scanned(self, column: ScannedColumn) -> str:
        name = self.quote(column.name)
        if column.type.kind is Kind.FLOAT:
            return f"CASE WHEN isnan({name}) THEN NULL ELSE {self._unsigned(name)} END"
        return name

    @staticmethod
    def _unsigned(number: str) -> str:
        """Return SQL that turns -0.0 into 0.0.

        Sail treats the two zeros as different values in ORDER BY and NULLIF.
        """
        return f"({number} + CAST(0e0 AS DOUBLE))"

    def in_list(self, node: Node) -> str:
        """Return the SQL for `x IN (a, b)`.

        If the list contains anything other than literals, the SQL is `x = a OR x = b` instead. With
        IN, Sail would return wrong results for some strings.
        """
        value, *others = node.args
        if all(one.op == "literal" for one in others):
            return super().in_list(node)
        text = self.expression(value)
        return "(" + " OR ".join(f"{text} = {self.expression(one)}" for one in others) + ")"

    def expression(self, node: Node) -> str:
        written = super().expression(node)
        is_signed = node.op in {"neg", "mul", "div"} and node.type.kind is Kind.FLOAT
        return self._unsigned(written) if is_signed else written

    def shifted(self, node: Node) -> str:
        (count,), unit = node.numbers, node.text
        if unit == "WEEK":
            count, unit = 7 * count, "DAY"
        sign = "-" if count < 0 else "+"
        return f"({self.expression(node.args[0])} {sign} INTERVAL '{abs(count)}' {unit})"

    def add_days(self, node: Node) -> str:
        return f"date_add({self.expression(node.args[0])}, {node.text})"

    def days_between(self, node: Node) -> str:
        left, right = (self.expression(argument) for argument in node.args)
        return self.cast(f"datediff({left}, {right})", BIGINT)


_INT_CHARACTERS: Final = 40


class MariaDbWriter(Writer):
    """Writes SQL for MariaDB.

    The SQL compensates for these defaults of MariaDB: string comparisons ignore case and trailing
    spaces, booleans are integers, and NULLs sort first.
    """

    name = "mariadb"
    collation = "utf8mb4_nopad_bin"
    # MariaDB can skip a sort that one of several different windows needs.
    features = frozenset({Feature.WINDOWS, Feature.RIGHT_JOIN, Feature.EXISTS, Feature.IN_ANYWHERE})

    def quote(self, name: str) -> str:
        return "`" + name.replace("`", "``") + "`"

    def text(self, value: str) -> str:
        return "'" + value.replace("\\", "\\\\").replace("'", "''") + "'"

    def text_literal(self, value: str) -> str:
        return f"(_utf8mb4{self.text(value)} COLLATE {self.collation})"

    def type_name(self, kind: Type, size: int) -> str:
        plain = {
            Kind.INTEGER: "SIGNED",
            Kind.BOOLEAN: "SIGNED",
            Kind.TEXT: "CHAR",
            Kind.TIMESTAMP: "DATETIME(6)",
        }
        return plain.get(kind.kind) or super().type_name(kind, size)

    def cast(self, text: str, kind: Type, size: int = 63) -> str:
        if kind == VARCHAR:  # without a length, MariaDB truncates to its own estimate
            return self._plain_text(f"CAST({text} AS CHAR({_INT_CHARACTERS}))")
        return super().cast(text, kind, size)

    def _plain_text(self, text: str) -> str:
        return f"(CONVERT({text} USING utf8mb4) COLLATE {self.collation})"

    def scanned(self, column: ScannedColumn) -> str:
        name = self.quote(column.name)
        if column.type.kind is Kind.TEXT:
            return self._plain_text(name)
        return f"({name} <> 0)" if column.type.kind is Kind.BOOLEAN else name

    def order_key(self, text: str, key: OrderKey) -> str:
        nulls = "DESC" if key.nulls_first else "ASC"
        return f"({text} IS NULL) {nulls}, {text} {'DESC' if key.is_descending else 'ASC'}"

    def limited(self, limit: int | None, offset: int) -> str:
        return super().limited((1 << 63) - 1 if offset and limit is None else limit, offset)

    def same(self, node: Node) -> str:
        left, right = (self.expression(argument) for argument in node.args)
        return f"({left} <=> {right})"

    def narrowed(self, node: Node) -> str:
        # No cast is written: MariaDB would clamp a value that overflows instead of failing, and it
        # computes with 65 digits anyway.
        return self.expression(node.args[0])

    def concat(self, node: Node) -> str:
        left, right = (self.expression(argument) for argument in node.args)
        return f"CONCAT({left}, {right})"

    def truncated(self, node: Node) -> str:
        value = self.expression(node.args[0])
        day = f"DATE({value})"
        year = f"({day} - INTERVAL (DAYOFYEAR({value}) - 1) DAY)"
        spellings = {
            "DAY": day,
            "WEEK": f"({day} - INTERVAL WEEKDAY({value}) DAY)",
            "MONTH": f"({day} - INTERVAL (DAYOFMONTH({value}) - 1) DAY)",
            "QUARTER": f"({year} + INTERVAL (QUARTER({value}) - 1) QUARTER)",
            "YEAR": year,
        }
        if node.text in spellings:
            return self.cast(spellings[node.text], TIMESTAMP)
        if node.text == "SECOND":
            return f"({value} - INTERVAL MICROSECOND({value}) MICROSECOND)"
        start = self.cast(day, TIMESTAMP)
        minutes = f"HOUR({value}) * 60" + (f" + MINUTE({value})" if node.text == "MINUTE" else "")
        return f"({start} + INTERVAL ({minutes}) MINUTE)"

    def shifted(self, node: Node) -> str:
        (count,), unit = node.numbers, node.text
        value = self.expression(node.args[0])
        return self._in_calendar(f"{value} + INTERVAL ({count}) {unit}", value, node.type)

    def add_days(self, node: Node) -> str:
        value = self.expression(node.args[0])
        return self._in_calendar(f"DATE_ADD({value}, INTERVAL ({node.text}) DAY)", value, node.type)

    def _in_calendar(self, moved: str, value: str, kind: Type) -> str:
        """Wrap the date arithmetic `moved` in SQL that fails if the result is out of range.

        MariaDB returns NULL for a result outside the years 1 to 9999. The wrapper raises an
        overflow error if `moved` is NULL but the original date, `value`, is not.
        """
        return f"COALESCE({moved}, {self.cast(f'EXP(1000 + YEAR({value}))', kind)})"

    def days_between(self, node: Node) -> str:
        left, right = (self.expression(argument) for argument in node.args)
        return f"DATEDIFF({left}, {right})"

    def seconds_between(self, node: Node) -> str:
        end, start = (self.expression(argument) for argument in node.args)
        return f"TIMESTAMPDIFF(SECOND, {start}, {end})"


class MySqlWriter(MariaDbWriter):
    """Writes SQL for MySQL 8.

    The SQL differs from MariaDB's only in the name of the binary collation.
    """

    name = "mysql"
    features = MariaDbWriter.features | {Feature.SEVERAL_WINDOWS}
    collation = "utf8mb4_0900_bin"


class StarRocksWriter(MariaDbWriter):
    """Writes the SQL of StarRocks 3.4 and later, based on its documentation.

    StarRocks compares strings byte by byte. Its only LIKE escape character is the backslash. It can
    read a specific snapshot of an Iceberg table.
    """

    name = "starrocks"
    is_verified = False
    as_of = "FOR VERSION AS OF {}"
    features = frozenset()

    def text_literal(self, value: str) -> str:
        return self.text(value)

    def type_name(self, kind: Type, size: int) -> str:
        plain = {
            Kind.INTEGER: "BIGINT",
            Kind.BOOLEAN: "BOOLEAN",
            Kind.TEXT: "VARCHAR",
            Kind.TIMESTAMP: "DATETIME",
        }
        return plain.get(kind.kind) or super().type_name(kind, size)

    def cast(self, text: str, kind: Type, size: int = 63) -> str:
        return f"CAST({text} AS {self.type_name(kind, size)})"

    def scanned(self, column: ScannedColumn) -> str:
        return self.quote(column.name)

    def timestamp(self, value: str) -> str:
        return f"CAST('{value}' AS DATETIME)"

    def _in_calendar(self, moved: str, value: str, kind: Type) -> str:  # noqa: ARG002
        return moved

    def order_key(self, text: str, key: OrderKey) -> str:
        return Writer.order_key(self, text, key)

    def narrowed(self, node: Node) -> str:
        raise NotPortable(
            f"The query cannot be sent to {self.name}. A {node.type} value in the query could "
            f"overflow, and {self.name} would then return NULL instead of an error."
        )

    def like(self, node: Node) -> str:
        return f"({self.expression(node.args[0])} LIKE {self.text(node.text)})"

    def truncated(self, node: Node) -> str:
        return f"date_trunc('{node.text.lower()}', {self.expression(node.args[0])})"

    def shifted(self, node: Node) -> str:
        (count,), unit = node.numbers, node.text
        return f"date_add({self.expression(node.args[0])}, INTERVAL {count} {unit})"


_WRITERS: Final[tuple[type[Writer], ...]] = (
    PostgresWriter,
    TrinoWriter,
    SparkWriter,
    MariaDbWriter,
    MySqlWriter,
    StarRocksWriter,
)
DIALECTS: Final[Mapping[str, type[Writer]]] = MappingProxyType(
    {writer.name: writer for writer in _WRITERS}
)


def dialect_named(name: str) -> type[Writer]:
    """Return the writer for the dialect `name`.

    Raises:
        ConfigError: If there is no such dialect.
    """
    if name not in DIALECTS:
        raise ConfigError(
            f"Unknown dialect {name!r}. The supported dialects are {', '.join(sorted(DIALECTS))}."
        )
    return DIALECTS[name]
