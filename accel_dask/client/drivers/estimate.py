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
    "Rollups": (r"^rollup: (\w+ of .*)", r"\1"),
}


def estimate_of(plan: Iterable[str]) -> dict[str, str]:
    """Extract cost statistics, such as the number of shards read, from the lines of a query plan.

    The result maps the name of each statistic to its value, or to a dash if the plan omits it.
    """
    text = "\n".join(plan)
    return {
        heading: "; ".join(one.expand(form) for one in re.finditer(line, text, re.MULTILINE)) or "-"
        for heading, (line, form) in _STATISTICS.items()
    }
