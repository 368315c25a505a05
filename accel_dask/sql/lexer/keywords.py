"""DuckDB's keywords, and the names of its system views."""

from __future__ import annotations

from typing import Final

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

TYPES_WITH_ARGUMENTS: Final = frozenset(
    [
        "bpchar",
        "char",
        "character",
        "datetime",
        "dec",
        "decimal",
        "enum",
        "float",
        "interval",
        "list",
        "numeric",
        "nvarchar",
        "precision",
        "string",
        "struct",
        "text",
        "time",
        "timestamp",
        "varchar",
        "varying",
    ]
)
"""Types that can have arguments, as in `DECIMAL(12, 2)`."""

KEYWORDS_BEFORE_PARENTHESIS: Final = frozenset(
    [
        "all",
        "and",
        "any",
        "as",
        "between",
        "both",
        "by",
        "case",
        "columns",
        "cube",
        "distinct",
        "else",
        "escape",
        "except",
        "exclude",
        "exists",
        "for",
        "from",
        "group",
        "having",
        "ilike",
        "in",
        "intersect",
        "is",
        "join",
        "lateral",
        "leading",
        "like",
        "limit",
        "materialized",
        "not",
        "offset",
        "on",
        "or",
        "over",
        "pivot",
        "placing",
        "qualify",
        "rename",
        "replace",
        "rollup",
        "select",
        "sets",
        "some",
        "summarize",
        "tablesample",
        "then",
        "to",
        "trailing",
        "union",
        "unpivot",
        "using",
        "values",
        "when",
        "where",
    ]
)

"""The keywords that can precede a parenthesis.

Do not add a keyword that is also the name of a forbidden function. DuckDB could read it as a call
of that function.
"""

KEYWORDS_BEFORE_TEXT: Final = KEYWORDS_BEFORE_PARENTHESIS | frozenset(
    [
        "glob",
        "date",
        "datetime",
        "interval",
        "map",
        "separator",
        "time",
        "timestamp",
        "timestamp_ms",
        "timestamp_ns",
        "timestamp_s",
        "timestamptz",
        "zone",
    ]
)
"""The keywords that can directly precede a string, as in `x LIKE 'a%'` and `DATE '2013-01-01'`.

The gate rejects any other word before a string. DuckDB could read such a word as an unsupported
type, or as a string prefix like the E in `E'...'`.
"""

_SYSTEM_VIEWS = """
character_sets check_constraints constraint_column_usage constraint_table_usage
key_column_usage referential_constraints table_constraints sqlite_master sqlite_schema
sqlite_temp_master sqlite_temp_schema information_schema pg_catalog
"""

SYSTEM_NAMES: Final = frozenset(_SYSTEM_VIEWS.split())
SYSTEM_PREFIXES: Final = ("duckdb_", "pragma_", "pg_")
"""The name prefixes of DuckDB's system views.

Any name with such a prefix is rejected, even for a dataset or column. This keeps the views
unreachable even if DuckDB parses a statement differently from the gate.
"""
