"""Run a folder of notebooks with pandas and with the client, and compare every step.

Each subfolder of DIRECTORY contains one notebook and its data files. The notebook is an `.ipynb`
file, or a `cells.json` file with a list of code strings. A step is a top-level statement.

The client's run differs in two ways. `import pandas` imports `accel_dask.client.pandas`, and each
file that the notebook reads is uploaded to an in-process cluster with `Session.publish`.

The notebooks are executed with your privileges. Run them in a sandbox without network access.

Example:
    python scripts/run_notebooks.py ~/notebooks --verbose
"""

from __future__ import annotations

import argparse
import ast
import builtins
import contextlib
import importlib
import io
import json
import math
import os
import pickle
import random
import re
import shutil
import signal
import sys
import tempfile
import traceback
import warnings
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any, Final

sys.path.insert(0, str(Path(__file__).parent.parent / "tests" / "support"))
os.environ.update(MPLBACKEND="Agg", OMP_NUM_THREADS="1", OPENBLAS_NUM_THREADS="1")

import numpy as np
import pandas as pd
from matplotlib import pyplot as plt
from upload_site import UploadSite

import accel_dask.client.pandas as client_pandas
from accel_dask.client import Session
from accel_dask.client.frames.lazy import Lazy
from accel_dask.errors import AccelError

TIMEOUT_SECONDS: Final = 90
READERS: Final = ("read_csv", "read_excel", "read_fwf", "read_json", "read_parquet", "read_table")
PRELOADED: Final = ("seaborn", "plotly.express", "scipy.stats", "sklearn.linear_model")
NUMBER: Final = re.compile(r"(-?\d+\.\d+(?:e[-+]?\d+)?)")
CLASS_PATH: Final = re.compile(r"(?:pandas|accel_dask)[\w.]*\.(?=[A-Z])| at 0x[0-9a-f]+")


@dataclass
class Outcome:
    """What one step did."""

    code: str
    observed: dict[str, Any] = field(default_factory=dict)
    error: str = ""
    is_refused: bool = False
    engine: str = ""
    """`sql` or `pandas` if the step read a dataset, and otherwise empty."""


def statements(folder: Path) -> Iterator[tuple[ast.stmt, bool]]:
    """Yield each step of a notebook, and whether the step ends its cell."""
    if (folder / "cells.json").exists():
        cells = json.loads((folder / "cells.json").read_text())
    else:
        notebook = json.loads(next(folder.glob("*.ipynb")).read_text())
        code = ["".join(one["source"]) for one in notebook["cells"] if one["cell_type"] == "code"]
        cells = [re.sub(r"(?m)^[%!].*", "", one) for one in code]
    for cell in cells:
        body = ast.parse(cell).body
        yield from ((one, one is body[-1]) for one in body)


def plain(value: Any) -> Any:
    """Return a picklable form of `value` for comparison. Lazy frames are computed."""
    if isinstance(value, Lazy):
        value = value.limit_rows(1_000_000).compute()
    if isinstance(value, pd.DataFrame | pd.Series):
        return (pd.Series if value.ndim == 1 else pd.DataFrame)(value).copy()
    if isinstance(value, pd.Index | np.ndarray | pd.api.extensions.ExtensionArray):
        is_flat = value.ndim == 1 and value.dtype != object
        return pd.Series(value).copy() if is_flat else plain(value.tolist())
    if isinstance(value, list | tuple):
        return [plain(one) for one in value]
    if isinstance(value, dict):
        return [[plain(key), plain(one)] for key, one in value.items()]
    if isinstance(value, np.dtype | pd.api.extensions.ExtensionDtype):
        return str(value)
    return value if pd.api.types.is_scalar(value) else "an object"


def drawn() -> list[Any]:
    """Return the coordinates and labels in all open plots."""
    return [
        [
            [np.asarray(line.get_xydata(), float).ravel() for line in axes.lines],
            np.array([one.get_bbox().bounds for one in axes.patches if hasattr(one, "get_bbox")]),
            [np.asarray(one.get_offsets(), float).ravel() for one in axes.collections],
            [axes.get_xlabel(), axes.get_ylabel(), *(text.get_text() for text in axes.texts)],
        ]
        for number in plt.get_fignums()
        for axes in plt.figure(number).axes
    ]


def changed_names(step: ast.stmt) -> set[str]:
    """Return the variables that `step` assigns or might modify."""
    names = set()
    for node in ast.walk(step):
        target: ast.AST | None = None
        if isinstance(getattr(node, "ctx", None), ast.Store | ast.Del):
            target = node
        elif isinstance(node, ast.Call) and re.search(
            r"inplace|\.(insert|pop|update)\(", ast.unparse(node)
        ):
            target = node.func
        while isinstance(target, ast.Attribute | ast.Subscript):
            target = target.value
        if isinstance(target, ast.Name):
            names.add(target.id)
    return names


def execute(step: ast.stmt, variables: dict[str, Any], *, ends_cell: bool) -> dict[str, Any]:
    """Run one step, and return everything that a reader of the notebook could observe."""
    shown: list[Any] = []
    variables["display"] = lambda *values, **_: shown.extend(map(plain, values))
    np.random.seed(0)
    random.seed(0)
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        if isinstance(step, ast.Expr):
            value = eval(compile(ast.Expression(step.value), "<cell>", "eval"), variables)
            shown.append(plain(value))
        else:
            exec(compile(ast.Module([step], []), "<cell>", "exec"), variables)
    observed = {name: plain(variables.get(name)) for name in sorted(changed_names(step))}
    observed |= {"(shown)": shown, "(printed)": printed.getvalue()}
    if ends_cell:
        observed["(figures)"] = plain(drawn())
        plt.close("all")
    return observed


def run_steps(folder: Path, module: ModuleType, session: Session | None) -> list[Outcome]:
    """Run a notebook until its first error, with `module` in place of pandas."""

    def importing(
        name: str, scope: Any = None, local: Any = None, names: Any = (), level: int = 0
    ) -> Any:
        is_pandas = name == "pandas"
        return module if is_pandas else builtins.__import__(name, scope, local, names, level)

    variables = {"__name__": "__main__", "__builtins__": vars(builtins) | {"__import__": importing}}
    outcomes = []
    for step, ends_cell in statements(folder):
        outcome = Outcome(ast.unparse(step))
        outcomes.append(outcome)
        before = (session.pandas_steps, session.last_query) if session else (0, None)
        try:
            outcome.observed = execute(step, variables, ends_cell=ends_cell)
        except Exception as error:  # noqa: BLE001 - the report shows it
            outcome.error = "".join(traceback.format_exception(error, limit=-4))
            outcome.is_refused = isinstance(error, AccelError)
            break
        if session and session.pandas_steps != before[0]:
            outcome.engine = "pandas"
        elif session and session.last_query is not before[1]:
            outcome.engine = "sql"
    return outcomes


def with_readers(base: ModuleType, read: Callable[..., Any]) -> ModuleType:
    """Return a module that is like `base`, except that `read` replaces the file readers."""
    module = ModuleType("pandas")
    vars(module).update({name: partial(read, name) for name in READERS})
    vars(module)["__getattr__"] = partial(getattr, base)
    return module


def with_pandas(folder: Path) -> tuple[list[Outcome], list[Any]]:
    """Run a notebook with pandas. Also return the frames that it read."""
    frames = []

    def read(reader: str, *args: Any, **kwargs: Any) -> Any:
        frame = getattr(pd, reader)(*args, **kwargs)
        frames.append(frame.copy() if isinstance(frame, pd.DataFrame) else None)
        return frame

    return run_steps(folder, with_readers(pd, read), None), frames


def published(site: UploadSite, name: str, frame: Any) -> Any:
    """Upload the rows of a file, and return the lazy frame, or None if no dataset can hold them."""
    if frame is None or frame.columns.nlevels > 1 or frame.empty:
        return None
    # The names of a dataset's columns must be strings that differ in more than case.
    stored = [f"c{place}" for place in range(frame.shape[1])]
    try:
        lazy = site.published(partial(site.session.publish, name, frame.set_axis(stored, axis=1)))
    except AccelError:
        return None
    return lazy.rename(columns=dict(zip(stored, frame.columns, strict=True)))


def with_client(folder: Path, frames: list[Any]) -> tuple[list[Outcome], int]:
    """Run a notebook with the client. Also return how many files could not be served."""
    # The child process exits without closing the site.
    site = UploadSite(Path(tempfile.mkdtemp(dir=folder.parent)), contextlib.ExitStack())
    served = [published(site, f"file{place}", frame) for place, frame in enumerate(frames)]
    unread = iter(served)

    def read(reader: str, *args: Any, **kwargs: Any) -> Any:
        lazy = next(unread)
        return getattr(pd, reader)(*args, **kwargs) if lazy is None else lazy

    outcomes = run_steps(folder, with_readers(client_pandas, read), site.session)
    return outcomes, sum(lazy is None for lazy in served)


def forked(folder: Path, work: Callable[[Path], Any]) -> Any:
    """Return `work(copy of folder)` from a child process, or None if the child fails."""
    with tempfile.TemporaryDirectory() as scratch:
        copy, result = Path(scratch, "notebook"), Path(scratch, "result")
        shutil.copytree(folder, copy)
        sys.stdout.flush()
        if not (child := os.fork()):
            try:
                signal.alarm(TIMEOUT_SECONDS)
                os.chdir(copy)
                warnings.simplefilter("ignore")
                result.write_bytes(pickle.dumps(work(copy)))
            except Exception:  # noqa: BLE001 - the child must not return to the caller
                traceback.print_exc()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        return pickle.loads(result.read_bytes()) if result.exists() else None


def difference(ours: Any, theirs: Any) -> str:
    """Describe how two observations differ. Floats can differ by rounding errors."""
    if isinstance(theirs, pd.DataFrame | pd.Series):
        check = (
            pd.testing.assert_series_equal if theirs.ndim == 1 else pd.testing.assert_frame_equal
        )
        try:
            check(ours, theirs, check_exact=False, rtol=1e-9, atol=1e-9, check_freq=False)
        except (AssertionError, TypeError) as error:
            return str(error)
        return ""
    if isinstance(theirs, list) and isinstance(ours, list) and len(ours) == len(theirs):
        return next(filter(None, map(difference, ours, theirs, strict=True)), "")
    if isinstance(theirs, str) and isinstance(ours, str):
        is_same = ours == theirs or not difference(_words(ours), _words(theirs))
    elif isinstance(theirs, float | np.floating) and isinstance(ours, float | np.floating):
        is_same = math.isclose(ours, theirs, rel_tol=1e-9, abs_tol=1e-9) or str(ours) == str(theirs)
    else:
        is_same = str(ours) == str(theirs)
    return "" if is_same else f"{str(ours)[:300]!r} instead of {str(theirs)[:300]!r}"


def _words(text: str) -> list[Any]:
    """Split printed text into floats and the bytes between them, without module paths."""
    parts = NUMBER.split(CLASS_PATH.sub("", text))
    return [float(part) if place % 2 else part.encode() for place, part in enumerate(parts)]


def differences(ours: Outcome, theirs: Outcome) -> str:
    """Describe the first observation in which two runs of a step differ."""
    found = ((key, difference(ours.observed.get(key), one)) for key, one in theirs.observed.items())
    return next((f"{key}: {text}" for key, text in found if text), "")


def judge(folder: Path, *, is_verbose: bool) -> Counter[str]:
    """Run one notebook both ways, print its line of the report, and return its counts."""
    expected, frames = forked(folder, with_pandas) or ([Outcome("", error="timeout")], [])
    if expected[-1].error:
        sys.stdout.write(f"{folder.name}: skipped, because it fails with pandas\n")
        return Counter(skipped=1)
    crashed = [Outcome("", error="The process timed out or crashed.")], 0
    outcomes, unserved = forked(folder, partial(with_client, frames=frames)) or crashed
    counts = Counter(notebooks=1, steps=len(expected), files=len(frames), unserved=unserved)
    again, details = None, []
    for place, (ours, theirs) in enumerate(zip(outcomes, expected, strict=False)):
        problem = ours.error or differences(ours, theirs)
        verdict = "refused" if ours.is_refused else "failed" if ours.error else "right"
        if problem and not ours.error:
            again = again or forked(folder, with_pandas)[0]
            verdict = "random" if differences(again[place], theirs) else "WRONG"
        counts.update([verdict, ours.engine or "local"])
        if problem:
            details.append(f"  {verdict}: {ours.code[:200]}\n    {problem[-900:]}\n")
    counts["finished"] = int(not outcomes[-1].error)
    counts["clean"] = 0 if counts["WRONG"] else counts["finished"]
    shown = ("right", "refused", "failed", "WRONG", "sql", "pandas")
    sys.stdout.write(f"{folder.name}: {', '.join(f'{counts[key]} {key}' for key in shown)}\n")
    details.sort(key=lambda text: text.startswith("  random"))
    sys.stdout.writelines(details[:4] if is_verbose else [])
    return counts


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("directory", type=Path, help="a folder with one subfolder per notebook")
    parser.add_argument("--only", default="", help="a regular expression for subfolder names")
    parser.add_argument("--verbose", action="store_true", help="show the steps that are not right")
    arguments = parser.parse_args()
    for name in PRELOADED:  # Each child process would otherwise import them again.
        with contextlib.suppress(ImportError):
            importlib.import_module(name)
    if "plotly.io" in sys.modules:
        vars(sys.modules["plotly.io"])["show"] = lambda *_, **__: None
    # Without a seed, seaborn's error bars would differ between any two runs.
    generator = np.random.default_rng
    np.random.default_rng = lambda seed=None: generator(0 if seed is None else seed)
    total = Counter[str]()
    for folder in sorted(arguments.directory.resolve().iterdir()):
        if folder.is_dir() and re.search(arguments.only, folder.name):
            total.update(judge(folder, is_verbose=arguments.verbose))
    reading = total["sql"] + total["pandas"]
    sys.stdout.write(
        f"\nNotebooks: {total['notebooks']}; run to the end: {total['finished']}; of these, "
        f"without a wrong step: {total['clean']}; skipped: {total['skipped']}\n"
        f"Steps: {total['steps']}; right: {total['right']}; refused: {total['refused']}; failed: "
        f"{total['failed']}; WRONG: {total['WRONG']}; random in pandas too: {total['random']}\n"
        f"Steps that read a dataset: {reading}; in SQL alone: {total['sql']} "
        f"({total['sql'] / max(reading, 1):.0%}); steps on local data only: {total['local']}\n"
        f"Files read: {total['files']}; not representable as a dataset: {total['unserved']}\n"
    )


if __name__ == "__main__":
    main()
