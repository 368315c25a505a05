"""Recognizes file formats other than Parquet by the suffix of a file name."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import Final


def _text_suffixes(*suffixes: str) -> tuple[str, ...]:
    plain = (*suffixes, *map(str.upper, suffixes))
    return (*plain, *(f"{suffix}.gz" for suffix in plain))


SUFFIXES: Final[Mapping[str, tuple[str, ...]]] = MappingProxyType(
    {
        "csv": _text_suffixes(".csv", ".tsv"),
        "jsonl": _text_suffixes(".jsonl", ".ndjson", ".json"),
        "sqlite": (".sqlite", ".sqlite3"),
        "duckdb": (".duckdb", ".ddb"),
    }
)
"""The file name suffixes of each format.

The key is the format's name, which is also the name of its connector and command-line option.
"""


def first_format(paths: Iterable[str]) -> tuple[str, str] | None:
    """Return the format and the path of the first recognized file in `paths`, or None."""
    for path in paths:
        if "/_delta_log/" in path or path.endswith(".metadata.json"):
            continue  # the metadata of a lakehouse table
        for name, suffixes in SUFFIXES.items():
            if path.endswith(suffixes):
                return name, path
    return None


def format_hint(paths: Iterable[str]) -> str:
    """Return a sentence that names the option for the first recognized file in `paths`.

    The sentence starts with a space. The result is empty if no file is recognized.
    """
    found = first_format(paths)
    return f" To load {found[1]}, use --{found[0]} instead of --parquet." if found else ""
