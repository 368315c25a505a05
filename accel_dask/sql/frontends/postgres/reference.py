"""Reads the system relations and settings that were derived from a real PostgreSQL 15 server.

`scripts/postgres_catalog.py` writes the file and describes its format.
"""

from __future__ import annotations

from importlib import resources


def records(kind: str) -> list[list[str]]:
    """Return the fields of each line of the given kind, which is `relation` or `setting`."""
    text = resources.files(__package__).joinpath("postgres15.tsv").read_text(encoding="utf-8")
    return [line.split("\t")[1:] for line in text.splitlines() if line.startswith(f"{kind}\t")]
