"""Tables of other formats among Parquet files. Their files hold rows of earlier versions too, and
only their own metadata tells which count."""

from __future__ import annotations

import re
from contextlib import suppress
from itertools import takewhile
from typing import Final

from accel_dask.connectors.parquet.listing import Listing
from accel_dask.connectors.parquet.places import Place
from accel_dask.errors import AccessRefused

DELTA: Final = "Delta Lake"
ICEBERG: Final = "Iceberg"
HUDI: Final = "Hudi"

_METADATA: Final = (
    (DELTA, "_delta_log", ".json"),
    (ICEBERG, "metadata", ".metadata.json"),
    (HUDI, ".hoodie", ".properties"),
)
"""Each format's directory of metadata, and how the name of a file in there ends."""
_MARKS: Final = (
    (DELTA, re.compile(r"(.*?)/_delta_log(/|$)")),
    (ICEBERG, re.compile(r"(.*)/metadata/[^/]*\.metadata\.json$")),
    (HUDI, re.compile(r"(.*?)/\.hoodie(/|$)")),
)
"""The same in paths of a listing, which may have a hidden directory without its files."""


def table_format(place: Place) -> str:
    """The format of the table whose directory `place` is, or that of its data or of a partition.
    Empty: it is just a directory."""
    names = place.root.parts[::-1]
    keys = len(list(takewhile(lambda name: "=" in name, names)))
    steps_up = {0, keys, keys + (names[keys : keys + 1] == ("data",))}
    for steps in sorted(steps_up):
        # Credentials may be for this directory alone.
        with suppress(AccessRefused):
            for kind, directory, ending in _METADATA:
                if place.holds("../" * steps + directory, ending):
                    return kind
    return ""


def table_among(listing: Listing) -> tuple[str, str] | None:
    """Format and directory of a table that some of the listed files are of."""
    tables = {
        (kind, match[1])
        for path in listing.others
        for kind, mark in _MARKS
        if (match := mark.match(path))
    }
    for kind, directory in sorted(tables):
        if any(file.path.startswith(f"{directory}/") for file in listing.files):
            return kind, directory
    return None
