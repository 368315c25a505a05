"""Lists the areas of `make test-AREA` and their test files. `tests/areas.toml` defines them.

Usage: areas.py [AREA]

Prints the test files of AREA or, without an argument, a line of `make help` for each area.
"""

# ruff: noqa: T201

from __future__ import annotations

import sys
import tomllib
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

TESTS: Final = Path(__file__).resolve().parents[1] / "tests"
AREAS: Final = tomllib.loads((TESTS / "areas.toml").read_text(encoding="utf-8"))


def area_of(file: str) -> str:
    """Return the area of a test file whose path starts with `tests/`."""
    path = file.removeprefix("tests/")
    return next(
        name for name, area in AREAS.items() if any(fnmatchcase(path, one) for one in area["files"])
    )


def files_of(area: str) -> list[str]:
    """Return the test files of an area."""
    files = (path.relative_to(TESTS.parent).as_posix() for path in TESTS.rglob("test_*.py"))
    return sorted(file for file in files if area_of(file) == area)


if __name__ == "__main__":
    if len(sys.argv) == 1:
        for name, area in AREAS.items():
            print(f"  make test-{name:<19} {area['about']}")
    elif sys.argv[1] in AREAS:
        print(*files_of(sys.argv[1]))
    else:
        sys.exit(f"There is no test area {sys.argv[1]}. Choose one of: {', '.join(AREAS)}.")
