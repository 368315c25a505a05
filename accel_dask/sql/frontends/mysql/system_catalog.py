"""The system relations and variables of a real MySQL 8 server.

`scripts/mysql_catalog.py` writes the data file and describes its format. The file is read on first
use.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from importlib.resources import files


@cache
def _entries(kind: str) -> Mapping[str, str]:
    lines = files(__package__).joinpath("mysql8.tsv").read_text("utf-8").splitlines()
    fields = (f"{line}\t".split("\t") for line in lines)
    return {name: value for first, name, value, *_ in fields if first == kind}


def relation_columns(schema: str, name: str) -> str | None:
    """Return the columns of a system relation in the file's notation, or None if it is unknown."""
    return _entries("relation").get(f"{schema}.{name}")


def variable_default(name: str) -> int | str | None:
    """Return MySQL's default value of a system variable, or None if the variable is unknown."""
    value = _entries("variable").get(name)
    return int(value) if value and value.isdecimal() else value
