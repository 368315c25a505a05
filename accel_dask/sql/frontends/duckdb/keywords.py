"""The words that can precede a parenthesis or a string, and the names of system views."""

from __future__ import annotations

from typing import Final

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
