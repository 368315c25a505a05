"""A simulated installation without extras, in which their packages cannot be imported."""

from __future__ import annotations

import json
import subprocess
import sys
import tomllib
from collections.abc import Sequence
from functools import cache
from importlib.metadata import distribution, packages_distributions
from pathlib import Path
from typing import Any, Final

from packaging.requirements import Requirement

PROJECT: Final = Path(__file__).parents[2] / "pyproject.toml"

_BASE_ONLY = """
import json, sys
from importlib.machinery import PathFinder

absent = set(json.loads(sys.argv.pop(1)))

class BaseOnly(PathFinder):
    @classmethod
    def find_spec(cls, name, path=None, target=None):
        return None if name in absent else super().find_spec(name, path, target)

sys.meta_path = [BaseOnly if finder is PathFinder else finder for finder in sys.meta_path]
"""


def declared() -> dict[str, Any]:
    """Return the `project` table of pyproject.toml."""
    found: dict[str, Any] = tomllib.loads(PROJECT.read_text())["project"]
    return found


def register_dialects() -> None:
    """Register this tree's SQLAlchemy dialects, as installed entry points may be stale."""
    from sqlalchemy.dialects import registry

    for name, place in declared()["entry-points"]["sqlalchemy.dialects"].items():
        registry.register(name, *place.split(":"))


def distributions(requirements: list[str]) -> set[str]:
    """Return the distributions in `requirements` and their transitive dependencies."""
    found: set[str] = set()
    pending = [(Requirement(text), "") for text in requirements]
    while pending:
        wanted, extra = pending.pop()
        if wanted.marker is not None and not wanted.marker.evaluate({"extra": extra}):
            continue
        name = plain(wanted.name)
        if name not in found:
            found.add(name)
            needs = [Requirement(text) for text in distribution(name).requires or ()]
            pending += [(one, extra) for one in needs for extra in ("", *wanted.extras)]
    return found


@cache
def _absent(requirements: tuple[str, ...]) -> tuple[str, ...]:
    """Return the installed packages that `requirements` would not provide."""
    provided = distributions(list(requirements)) | {declared()["name"]}
    return tuple(
        package
        for package, owners in packages_distributions().items()
        if not provided & set(map(plain, owners))
    )


def run_with_base(
    code: str, *arguments: str, requirements: Sequence[str] = (), **options: Any
) -> subprocess.CompletedProcess[str]:
    """Run `code` as if only `requirements` were installed (by default, the base dependencies).

    `options` are passed to `subprocess.run`.
    """
    absent = _absent(tuple(requirements or declared()["dependencies"]))
    command = (sys.executable, "-c", _BASE_ONLY + code, json.dumps(absent), *arguments)
    return subprocess.run(
        command, check=False, capture_output=True, text=True, timeout=60, **options
    )


def plain(name: str) -> str:
    """Normalize a distribution name to the spelling in pyproject.toml."""
    return name.lower().replace("_", "-").replace(".", "-")
