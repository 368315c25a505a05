"""A readable cost estimate, extracted from the output of `EXPLAIN`."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

_STATISTICS: Final = {
    "Shards read": (r"^prune: (\S+)@.*: reads (\d+ of \d+) shards(.*)", r"\1: \2\3"),
    "Rows scanned, at most": (r"^bound: .* scans at most ([\d,]+) rows", r"\1"),
    "Bytes of source files": (r"^bound: .* ([\d,]+) bytes of source files", r"\1"),
    "Rows returned, at most": (r"^bound: .* returns at most ([\d,]+) rows", r"\1"),
    "Rollups": (r"^rollup: (.*)", r"\1"),
}


def estimate_of(plan: Iterable[str]) -> dict[str, str]:
    """Return the statistics of a plan by heading, with a dash for any that is absent."""
    text = "\n".join(plan)
    return {
        heading: "; ".join(one.expand(form) for one in re.finditer(line, text, re.MULTILINE)) or "-"
        for heading, (line, form) in _STATISTICS.items()
    }
