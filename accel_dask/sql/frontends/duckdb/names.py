"""Derives the name that DuckDB gives to a select-list item without an alias.

The name is the expression as DuckDB would print it. The planner needs this name to preserve it when
a query is split across executors. Only simple expressions and subqueries are supported.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from sqlglot import exp

from accel_dask.model.names import quoted
from accel_dask.sql.functions.table import FUNCTIONS
from accel_dask.sql.lexer.rules import QUOTED_NAME, STRING, unquoted

_KEYWORD_LIST: Final = """
abort absolute access action add admin after aggregate all also alter always analyse analyze and
anti any approx array as asc asof assertion assignment asymmetric at attach attribute
authorization backward before begin between bigint binary bit boolean both by cache call called
cascade cascaded case cast catalog centuries century chain char character characteristics check
checkpoint class close cluster coalesce collate collation column columns columns comment
comments commit committed compression concurrently configuration conflict connect connection
constraint constraints content continue conversion copy cost create cross csv cube current
cursor cycle data database day days deallocate dec decade decades decimal declare default
defaults deferrable deferred definer delete delimiter delimiters depends desc describe destroy
detach dictionary disable discard disconnect distance distinct do document domain double drop
each else enable encoding encrypted end enum error escape event exact except exclude excluding
exclusive execute exists explain export export_state extension extensions external extract false
family fetch filter first float following for force foreign forward freeze from full function
functions generated generated glob global grant granted group grouping grouping_id groups
handler having header hold hour hours identity if ignore ilike immediate immutable implicit
import in include including increment index indexes inherit inherits initially inline inner
inout input insensitive insert install instead int integer intersect interval into invoker is
isnull isolation join json key label lambda language large last lateral leading leakproof left
level like limit listen load local location lock locked logged macro map map mapping match
matched materialized maxvalue merge method microsecond microseconds millennia millennium
millisecond milliseconds minute minutes minvalue mode month months move name names national
natural nchar nearest new next no none not nothing notify notnull nowait null nullif nulls
numeric object of off offset oids old on only operator option options or order ordinality others
out outer over overlaps overlay overriding owned owner parallel parser partial partition
partitioned passing password percent persistent pivot pivot_longer pivot_wider placing plans
policy position positional pragma preceding precision prepare prepared preserve primary prior
privileges procedural procedure program publication qualify quarter quarters quote range read
real reassign recheck recursive ref references referencing refresh register reindex relative
release rename repeatable replace replica reset resource resources respect restart restrict
returning returns revoke right role rollback rollup row rows rule sample savepoint schema
schemas scope scroll search second seconds secret secure security select semi sequence sequences
serializable server session set setof sets share show similar similarity simple skip smallint
snapshot some sorted source sql stable standalone start statement statistics stdin stdout
storage stored strict strip struct struct subscription substring summarize symmetric sysid
system table tables tablesample tablespace target temp template temporary text then ties time
timestamp to trailing transaction transform treat trigger trim true truncate trusted try_cast
try_cast tuple tuple type types unbounded uncommitted unencrypted union unique unknown unlisten
unlogged unpack unpivot until update use user using vacuum valid validate validator value values
varchar variable variadic varying verbose version view views virtual volatile week weeks when
where whitespace window with within without work wrapper write xml xmlattributes xmlconcat
xmlelement xmlexists xmlforest xmlnamespaces xmlparse xmlpi xmlroot xmlserialize xmltable year
years yes zone
"""
KEYWORDS: Final = frozenset(_KEYWORD_LIST.split())
"""DuckDB's keywords. DuckDB puts quotes around a name that is one of these words."""

_SHOWN: Final = {
    "coalesce": "COALESCE", "grouping": "GROUPING", "ifnull": "COALESCE", "try": "TRY",
    "percentile_cont": "quantile_cont", "percentile_disc": "quantile_disc",
}  # fmt: skip
"""The functions that DuckDB prints under another name, such as `ifnull` as `COALESCE`."""
_INTERVALS: Final = {
    "centuries": "CENTURY",
    "century": "CENTURY",
    "millennia": "MILLENNIUM",
    "millennium": "MILLENNIUM",
    "millisecond": "MILLISECONDS",
    "milliseconds": "MILLISECONDS",
    "microsecond": "MICROSECONDS",
    "microseconds": "MICROSECONDS",
} | {
    f"{unit}{plural}": unit.upper()
    for unit in ("day", "decade", "hour", "minute", "month", "quarter", "second", "week", "year")
    for plural in ("", "s")
}
"""How DuckDB spells each date part when it names a column such as `extract(days FROM t)`.

Date parts that are not listed keep the spelling that the query uses.
"""
_INTERVAL_CALLS: Final = {
    unit.upper(): f"to_{unit.removesuffix('s')}s({count})"
    for units, count in {
        "year quarter month week day": "CAST(trunc(CAST({} AS DOUBLE)) AS INTEGER)",
        "hour minute microseconds": "CAST(trunc(CAST({} AS DOUBLE)) AS BIGINT)",
        "second milliseconds": "CAST({} AS DOUBLE)",
    }.items()
    for unit in units.split()
}
"""How DuckDB prints `INTERVAL n unit`, by the spelling of the unit in `_INTERVALS`."""
_TRIMS: Final = {"both": '"trim"', "leading": "ltrim", "trailing": "rtrim"}
_COMPARISONS: Final = {
    "=": "=", "==": "=", "<>": "!=", "!=": "!=", "<": "<", "<=": "<=", ">": ">", ">=": ">=",
}  # fmt: skip
_LIKES: Final = {"like": "~~", "ilike": "~~*"}
_OUTER: Final = frozenset(["FULL", "LEFT", "RIGHT"])
_JOINS: Final = {
    word.lower(): word for word in ("JOIN", "INNER", "CROSS", "SEMI", "ANTI", *sorted(_OUTER))
}
_SHOWN_CONSTANTS: Final = {"true": "true", "false": "false", "null": "NULL"}
_SHOWN_TYPES: Final = {
    "char": "VARCHAR",
    "character": "VARCHAR",
    "nchar": "VARCHAR",
    "dec": "DECIMAL",
    "int": "INTEGER",
    "numeric": "DECIMAL",
    "real": "FLOAT",
} | {
    name.lower(): name
    for name in (
        "BIGINT", "BIT", "BOOLEAN", "DECIMAL", "FLOAT", "GEOMETRY", "INTEGER", "INTERVAL",
        "SMALLINT", "TIME", "TIMESTAMP", "VARCHAR", "VARIANT",
    )
}  # fmt: skip
"""Maps a type name in a cast to DuckDB's spelling of that type in a column name.

For example, DuckDB names the column `x::int` as `CAST(x AS INTEGER)`. A type that is not listed
here keeps the spelling that the query uses.
"""
_NUMBER: Final = re.compile(r"(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][-+]?\d+)?")

_TOKEN: Final = re.compile(
    rf"""\s*(?:(?P<number>{_NUMBER.pattern})(?![\w.])|(?P<text>{STRING}|\$\d+)
    |(?P<name>(?:[^\W\d][\w$]*|{QUOTED_NAME})(?:\.(?:[^\W\d][\w$]*|{QUOTED_NAME}))*)
    |(?P<symbol>::|//|\*\*|\|\||\[\]|->>|<>|[<>!=]=|->(?=\s*(?:{STRING}|\d+)\s*(?:->|\)|$))
    |[-+*/%^(),<>=:\[\]]))""",
    re.VERBOSE,
)
_PLAIN: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")


class _Unnamed(Exception):
    pass


def derived_name(text: str) -> str | None:
    """Return the column name that DuckDB gives to the expression `text` if it has no alias.

    Return None if the expression is too complex to predict the name.
    """
    try:
        reader = _Reader(_tokens(text))
        name = reader.expression()
        return name if reader.is_done else None
    except (_Unnamed, IndexError):
        return None


def has_columns_call(item: exp.Expr) -> bool:
    """Return whether COLUMNS() expands a select-list item into several named columns."""
    own = item.walk(prune=lambda node: isinstance(node, exp.Query))
    return any(isinstance(node, exp.Columns) for node in own)


def _tokens(text: str) -> list[tuple[str, str]]:
    tokens, at = [], 0
    text = text.rstrip()
    while at < len(text):
        match = _TOKEN.match(text, at)
        if match is None or match.lastgroup is None:
            raise _Unnamed
        tokens.append((match.lastgroup, match[match.lastgroup]))
        at = match.end()
    return tokens


class _Reader:
    """Parses an expression and prints it as DuckDB does."""

    def __init__(self, tokens: list[tuple[str, str]]) -> None:
        self._tokens = tokens
        self._at = 0
        self._parts: dict[tuple[str, str], list[str]] = {}
        """Maps (operator, printed expression) to the operands, for each AND or OR parsed so far."""

    @property
    def is_done(self) -> bool:
        return self._at == len(self._tokens)

    def expression(self) -> str:
        return self._joined("or", lambda: self._joined("and", self._negated))

    def _joined(self, word: str, read: Callable[[], str]) -> str:
        found = [read()]
        while self._skip(word):
            found.append(read())
        if len(found) == 1:
            return found[0]
        # DuckDB flattens (a OR b) OR c into one expression.
        parts = [part for one in found for part in self._parts.get((word, one), [one])]
        name = f"({f' {word.upper()} '.join(parts)})"
        self._parts[word, name] = parts
        return name

    def _negated(self) -> str:
        return f"(NOT {self._negated()})" if self._skip("not") else self._comparison()

    def _comparison(self) -> str:
        name = self._concatenation()
        if self._next() in _COMPARISONS:
            name = f"({name} {_COMPARISONS[self._take()]} {self._concatenation()})"
        elif self._skip("is"):
            name = self._tested(name)
        else:
            is_not = self._skip("not")
            if self._next().lower() in _LIKES:
                operator = "!" * is_not + _LIKES[self._take().lower()]
                return f"({name} {operator} {self._concatenation()})"
            if self._skip("between"):
                lower = self._sum()
                self._expect("and")
                name = f"({name} BETWEEN {lower} AND {self._sum()})"
            elif self._skip("in"):
                self._expect("(")
                name = f"({name} {self._list_or_query()})"
                self._expect(")")
            elif is_not:
                raise _Unnamed
            name = f"(NOT {name})" if is_not else name
        return name

    def _tested(self, name: str) -> str:
        """Parse what follows `name IS`."""
        is_not = self._skip("not")
        if self._skip("distinct"):
            self._expect("from")
            return f"({name} IS {'NOT ' * is_not}DISTINCT FROM {self._concatenation()})"
        if self._next().lower() in {"true", "false"}:
            operator = f"IS {'NOT ' * (not is_not)}DISTINCT FROM"
            return f"(CAST({name} AS BOOLEAN) {operator} {self._take().lower()})"
        if not self._skip("unknown"):
            self._expect("null")
        return f"({name} IS {'NOT ' * is_not}NULL)"

    def _list_or_query(self) -> str:
        """Parse the operand of IN, and return it with its operator."""
        if self._next().lower() == "select":
            return f"= ANY({self._query()})"
        if (items := self._listed(self.expression)).startswith("(SELECT "):
            raise _Unnamed  # DuckDB reads `IN ((SELECT ...))` as a subquery, not as a list.
        return f"IN ({items})"

    def _listed(self, read: Callable[[], str]) -> str:
        items = [read()]
        while self._skip(","):
            items.append(read())
        return ", ".join(items)

    def _query(self) -> str:
        """Parse a simple SELECT."""
        self._expect("select")
        name = "SELECT " + "DISTINCT " * self._skip("distinct") + self._listed(self._item)
        if self._skip("from"):
            name += f" FROM {self._joined_sources()}"
            while self._skip(","):
                name += f" , {self._joined_sources()}"
        if self._skip("where"):
            name += f" WHERE {self.expression()}"
        if self._skip("group"):
            self._expect("by")
            name += f" GROUP BY {self._listed(self.expression)}"
        if self._skip("having"):
            name += f" HAVING {self.expression()}"
        name += self._order()
        for word in ("limit", "offset"):
            if self._skip(word):
                name += f" {word.upper()} {self._sum()}"
        return name

    def _item(self) -> str:
        return "*" if self._skip("*") else self._with_alias(self.expression())

    def _joined_sources(self) -> str:
        name = self._with_alias(self._source())
        while self._next().lower() in _JOINS:
            kind = _JOINS[self._take().lower()]
            if kind in _OUTER:
                self._skip("outer")
            if kind != "JOIN":
                self._expect("join")
            name = f"({name} {kind.replace('JOIN', 'INNER')} JOIN"
            name += f" {self._with_alias(self._source())}"
            if self._skip("on"):
                name += f" ON ({self.expression()})"
            elif self._skip("using"):
                self._expect("(")
                name += f" USING ({self._listed(self.expression)})"
                self._expect(")")
            name += ")"
        return name

    def _source(self) -> str:
        if self._skip("("):
            name = f"({self._query()})"
            self._expect(")")
            return name
        kind, text = self._tokens[self._at]
        self._at += 1
        if kind != "name":
            raise _Unnamed
        return _column(text)

    def _with_alias(self, name: str) -> str:
        has_as = self._skip("as")
        kind, text = self._tokens[self._at] if not self.is_done else ("", "")
        if kind != "name" or (not has_as and text.lower() in KEYWORDS):
            if has_as:
                raise _Unnamed
            return name
        self._at += 1
        return f"{name} AS {_column(text)}"

    def _order(self) -> str:
        """Parse an optional ORDER BY clause."""
        if not self._skip("order"):
            return ""
        self._expect("by")
        return f" ORDER BY {self._listed(self._ordered)}"

    def _ordered(self) -> str:
        name = self.expression()
        for word in ("asc", "desc"):
            name += f" {word.upper()}" * self._skip(word)
        if self._skip("nulls"):
            last = self._take().upper()
            if last not in {"FIRST", "LAST"}:
                raise _Unnamed
            name += f" NULLS {last}"
        return name

    def _concatenation(self) -> str:
        return self._chain({"||", "->", "->>"}, self._sum)

    def _sum(self) -> str:
        return self._chain({"+", "-"}, self._product)

    def _product(self) -> str:
        return self._chain({"*", "/", "//", "%"}, lambda: self._chain({"^", "**"}, self._in_zone))

    def _in_zone(self) -> str:
        name = self._factor()
        while self._skip("at"):
            self._expect("time", "zone")
            name = f"timezone({self._factor()}, {name})"
        return name

    def _chain(self, operators: set[str], read: Callable[[], str]) -> str:
        name = read()
        while self._next() in operators:
            name = f"({name} {self._take()} {read()})"
        return name

    def _factor(self) -> str:
        name = self._operand()
        while self._skip("["):
            index = "" if self._next() == ":" else self.expression()
            if self._skip(":"):
                index += ":" if self._next() == "]" else f":{self.expression()}"
            name = f"{name}[{index}]"
            self._expect("]")
        while self._skip("::"):
            name = f"CAST({name} AS {self._type()})"
        return name

    def _operand(self) -> str:
        kind, text = self._tokens[self._at]
        self._at += 1
        if kind in {"number", "text"}:
            return text
        if kind == "symbol":
            if text in {"+", "-"}:
                return self._signed(text)
            if text not in {"(", "["}:
                raise _Unnamed
            return self._parenthesized() if text == "(" else f"list_value({self._elements()})"
        return self._after_word(text)

    def _after_word(self, text: str) -> str:
        """Parse the rest of an operand that starts with the name or keyword `text`."""
        if text.lower() == "case":
            return self._case()
        if text.lower() == "array" and self._skip("["):
            return f"(ARRAY[{self._elements()}])"
        if text.lower() == "interval":
            return self._interval()
        if self._next() == "(":
            return self._call(text)
        is_typed = self._next().startswith("'") or self._next().lower() in {"with", "without"}
        if is_typed and text.lower() in {"date", "time", "timestamp", "timestamptz"}:
            self._at -= 1
            target = self._type()
            return f"CAST({self._take()} AS {target})"
        return _SHOWN_CONSTANTS.get(text.lower()) or _column(text)

    def _interval(self) -> str:
        """Parse what follows the keyword INTERVAL."""
        is_string, count = self._next().startswith("'"), self._operand()
        if call := _INTERVAL_CALLS.get(_INTERVALS.get(self._next().lower(), "")):
            self._at += 1
            return call.format(count)
        if not is_string:
            raise _Unnamed
        return f"CAST({count} AS INTERVAL)"

    def _parenthesized(self) -> str:
        name = f"({self._query()})" if self._next().lower() == "select" else self.expression()
        if self._skip(","):
            name = f'"row"({name}, {self._listed(self.expression)})'
        self._expect(")")
        return name

    def _elements(self) -> str:
        """Parse the elements of a list, and its closing bracket."""
        elements = self._listed(self.expression)
        self._expect("]")
        return elements

    def _case(self) -> str:
        operand = "" if self._next().lower() == "when" else self.expression()
        name = "CASE "
        while self._skip("when"):
            condition = f"({operand} = {self.expression()})" if operand else self.expression()
            self._expect("then")
            name += f" WHEN ({condition}) THEN ({self.expression()})"
        otherwise = self.expression() if self._skip("else") else "NULL"
        self._expect("end")
        return f"{name} ELSE {otherwise} END"

    def _type(self) -> str:
        written = self._take()
        word = written.lower()
        if word == "double" and self._skip("precision"):
            name = "DOUBLE"
        elif word in _SHOWN_TYPES:
            name = _SHOWN_TYPES[word]
        elif word == "json":
            name = quoted(written)
        elif word in {"double", "text"} or _quoted_if_needed(written) == written:
            name = written
        else:
            raise _Unnamed
        if name in {"DECIMAL", "VARCHAR"} and self._skip("("):
            name += f"({self._listed(self._take)})"
            self._expect(")")
        if name in {"TIME", "TIMESTAMP"} and self._next().lower() in {"with", "without"}:
            name += " WITH TIME ZONE" * (self._take().lower() == "with")
            self._expect("time", "zone")
        while self._skip("[]"):
            name += "[]"
        return name

    def _signed(self, sign: str) -> str:
        name = self._factor()
        if sign == "-" and _NUMBER.fullmatch(name):
            return f"-{name}"
        if sign == "-" and name[0] == "-":  # DuckDB folds the double negation
            raise _Unnamed
        return f"({sign}({name}))"

    def _call(self, name: str) -> str:
        if name.lower() == "exists":
            self._expect("(")
            query = self._query()
            self._expect(")")
            return f"EXISTS({query})"
        name = name.strip('"').lower()
        called = self._called(name)
        if self._skip("filter"):
            self._expect("(")
            self._skip("where")
            called += f" FILTER (WHERE {self.expression()})"
            self._expect(")")
        if not self._skip("over"):
            return called
        name += "_value" * (name in {"first", "last"})
        return f"{name}({called.partition('(')[2]} OVER ({self._window()})"

    def _window(self) -> str:
        """Parse a window that has no name, and no frame other than ROWS."""
        self._expect("(")
        clauses = []
        for word, read in (("partition", self.expression), ("order", self._ordered)):
            if self._skip(word):
                self._expect("by")
                clauses.append(f"{word.upper()} BY {self._listed(read)}")
        if self._skip("rows"):
            has_end, start, end = self._skip("between"), self._bound(), "CURRENT ROW"
            if has_end:
                self._expect("and")
                end = self._bound()
            clauses.append(f"ROWS BETWEEN {start} AND {end}")
        self._expect(")")
        return " ".join(clauses)

    def _bound(self) -> str:
        is_word = self._next().lower() in {"current", "unbounded"}
        return f"{self._take().upper() if is_word else self._sum()} {self._take().upper()}"

    def _called(self, name: str) -> str:
        if name not in FUNCTIONS or name == "unnest":  # It can expand a struct into columns.
            raise _Unnamed
        self._expect("(")
        if name == "count" and self._next() in {"*", ")"}:
            if self._next() == "*":
                self._at += 1
            self._expect(")")
            return "count_star()"
        if name in {"cast", "try_cast"}:
            value = self.expression()
            self._expect("as")
            cast = f"{name.upper()}({value} AS {self._type()})"
            self._expect(")")
            return cast
        if name == "extract":
            return self._extracted()
        if name in {"date", "position", "substring", "trim"}:
            call = self._special_call(name)
            self._expect(")")
            return call
        head = ""
        if self._next().lower() == "distinct":
            self._at += 1
            head = "DISTINCT "
        arguments = "" if self._next() == ")" else self._listed(self.expression)
        arguments += self._order()
        self._expect(")")
        if name.startswith("percentile_"):
            self._expect("within", "group", "(")
            arguments += self._order()
            self._expect(")")
        shown = _SHOWN.get(name) or _quoted_if_needed(name)
        return f"{shown}({head}{arguments})"

    def _special_call(self, name: str) -> str:
        """Parse the arguments of a function that DuckDB prints differently from its syntax."""
        if name == "date":
            return f"CAST({self.expression()} AS DATE)"
        if name == "position":
            sought = self._concatenation()
            self._expect("in")
            return f'"position"({self.expression()}, {sought})'
        if name == "trim":
            side = self._take().lower() if self._next().lower() in _TRIMS else "both"
            self._skip("from")
            arguments = self._listed(self.expression)
            if self._skip("from"):
                arguments = f"{self.expression()}, {arguments}"
            return f"{_TRIMS[side]}({arguments})"
        arguments = self._listed(self.expression)
        if self._skip("from"):
            arguments += f", {self.expression()}"
            if self._skip("for"):
                arguments += f", {self.expression()}"
        return f'"substring"({arguments})'

    def _extracted(self) -> str:
        """Parse `extract(part FROM value)`, which DuckDB prints as a call of `date_part`."""
        kind, part = self._tokens[self._at]
        self._at += 1
        if kind not in {"name", "text"} or '"' in part:
            raise _Unnamed
        self._expect("from")
        value = self.expression()
        self._expect(")")
        shown = part if kind == "text" else f"'{_INTERVALS.get(part.lower(), part)}'"
        return f"date_part({shown}, {value})"

    def _next(self) -> str:
        return self._tokens[self._at][1] if self._at < len(self._tokens) else ""

    def _skip(self, word: str) -> bool:
        """Consume the next token if it is `word`. Return whether a token was consumed."""
        is_next = self._next().lower() == word
        self._at += is_next
        return is_next

    def _take(self) -> str:
        self._at += 1
        return self._tokens[self._at - 1][1]

    def _expect(self, *symbols: str) -> None:
        if not all(map(self._skip, symbols)):
            raise _Unnamed


def _column(text: str) -> str:
    parts = re.findall(f"{QUOTED_NAME}|[^.]+", text)
    names = [unquoted(part) if part[0] == '"' else part for part in parts]
    if not all(part[0] == '"' or part.lower() not in RESERVED for part in parts):
        raise _Unnamed
    return ".".join(map(_quoted_if_needed, names))


_RESERVED_LIST: Final = """
all analyse analyze and any array as asc asymmetric both case cast check collate column constraint
create default deferrable desc describe distinct do else end except false fetch for foreign from
group having in initially intersect interval into lambda lateral leading limit not null offset on
only or order pivot pivot_longer pivot_wider placing primary qualify references returning select
show some summarize symmetric table then to trailing true union unique unpivot using variadic when
where window with
"""
RESERVED: Final = frozenset(_RESERVED_LIST.split())
"""The words that cannot be used as names without quotes. `interval` is included because it may
start a literal.
"""


def _quoted_if_needed(name: str) -> str:
    if _PLAIN.fullmatch(name) and name.lower() not in KEYWORDS:
        return name
    return quoted(name)
