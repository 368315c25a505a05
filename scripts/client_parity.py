"""Generate docs/reference/pandas-parity.md by comparing the client and Dask with pandas."""

from __future__ import annotations

import json
import sys
from collections import Counter
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parent.parent
COUNTS = ROOT / ".parity-counts.jsonl"
"""The counts that `make parity` collects. Without this file, the fallback table is omitted."""
NOTEBOOKS = ROOT / "scripts" / "client_parity_notebooks.txt"
"""The section on public notebooks. Its table is copied from `scripts/run_notebooks.py`."""
sys.path.insert(0, str(ROOT / "tests" / "support"))

import dask  # noqa: E402
import dask.dataframe as dd  # noqa: E402
import pandas as pd  # noqa: E402
from client_probes import PROBES, expected, table, verdict  # noqa: E402
from client_world import local_session  # noqa: E402

import accel_dask.client.pandas as apd  # noqa: E402
from accel_dask.errors import UnsupportedOperation  # noqa: E402


def as_pandas() -> pd.DataFrame:
    frame = table().to_pandas()
    frame["k"] = frame["k"].astype("str")
    return frame


def main() -> None:
    session, transport = local_session()
    transport.put("t", table(), ("row",))
    frame = as_pandas()
    # Dask would otherwise convert strings to a dtype with different missing values.
    dask.config.set({"dataframe.convert-string": False})
    parts = dd.from_pandas(frame, npartitions=2)
    lines, totals = [], {"client": Counter[str](), "dask": Counter[str]()}

    def run_client(probe: str) -> Any:
        return eval(probe, {"df": session.table("t"), "pd": apd, "len": len})

    def run_dask(probe: str) -> Any:
        module: Any = type("module", (), {"__getattr__": lambda _, name: _of_dask(name)})()
        return eval(probe, {"df": parts, "pd": module, "len": len})

    for probe in PROBES:
        theirs = expected(frame, probe)
        ours = verdict(probe, theirs, run_client, UnsupportedOperation)
        other = verdict(probe, theirs, run_dask, NotImplementedError, AttributeError)
        totals["client"][ours] += 1
        totals["dask"][other] += 1
        written = probe.replace("|", "\\|")
        lines.append(f"| `{written}` | {ours} | {other} |")
    out = ROOT / "docs" / "reference" / "pandas-parity.md"
    out.write_text(
        _page(lines, totals) + NOTEBOOKS.read_text(encoding="utf-8") + _engines(COUNTS),
        encoding="utf-8",
    )
    sys.stdout.write(f"{totals}\n")


def _engines(counts: Path) -> str:
    """Return the table of how many examples of each family ran on each fallback engine."""
    if not counts.exists():
        return ""
    records = [json.loads(line) for line in counts.read_text(encoding="utf-8").splitlines()]
    routes = [one for one in dict.fromkeys(row["route"] for row in records) if one != "memory"]
    cells: dict[str, dict[str, str]] = {}
    for row in records:
        total = row["answered"] + row["refused"]
        cells.setdefault(row["family"], {})[row["route"]] = f"{row['answered']} of {total}"
    head = [
        "",
        "## Operations on fallback engines",
        "",
        "The table counts the random examples from `tests/client/test_client_against_pandas.py`",
        "that can run on each fallback engine. All of these matched pandas.",
        "The others were rejected with a reason.",
        "",
        f"| family | {' | '.join(routes)} |",
        "|---|" + "---|" * len(routes),
    ]
    lines = [
        f"| {name.removeprefix('test_').replace('_', ' ')} | "
        + " | ".join(found.get(route, "") for route in routes)
        + " |"
        for name, found in sorted(cells.items())
        if any(route in found for route in routes)
    ]
    return "\n".join([*head, *lines]) + "\n"


def _of_dask(name: str) -> Any:
    if name in {"Grouper", "Timedelta"}:
        return getattr(pd, name)
    return getattr(dd, name)


def _page(lines: list[str], totals: dict[str, Counter[str]]) -> str:
    head = [
        "# pandas compatibility",
        "",
        "This page compares the client and `dask.dataframe` with pandas.",
        "Each expression (probe) runs on the same 60 rows, which include missing strings, NaN,",
        "nullable integers and ties.",
        "The client runs in strict mode, so every result comes from SQL.",
        "`scripts/client_parity.py` generates the page.",
        "",
        "- `ok`: The result has the same values and kinds of dtype as in pandas.",
        "- `wrong`: The result differs, without an error.",
        "  Dask's quantiles are approximate by design.",
        "- `refused`: An error states that the operation is not supported.",
        "- `error`: Any other error is raised.",
        "",
        "Row order is compared only if the probe sorts. For equally frequent values,",
        "pandas uses the order of first appearance and the client sorts by value.",
        "",
        f"pandas {pd.__version__}, dask {dask.__version__}, {len(lines)} probes.",
        "",
        "| | ok | wrong | refused | error |",
        "|---|---|---|---|---|",
    ]
    for name, found in totals.items():
        counts = " | ".join(str(found[kind]) for kind in ("ok", "wrong", "refused", "error"))
        head.append(f"| {name} | {counts} |")
    return "\n".join([*head, "", "| probe | client | dask |", "|---|---|---|", *lines]) + "\n"


if __name__ == "__main__":
    main()
