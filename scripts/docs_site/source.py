"""Reads the docstrings of constants, which Python discards, from the source."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

from accel_dask.system.docstrings import assignments


def constants(package: ModuleType, prefix: str, name_suffix: str = "") -> dict[str, str]:
    """Map each string constant in `package` that starts with `prefix` to its docstring.

    Only constants whose names end in `name_suffix` are included.
    """
    found: dict[str, str] = {}
    for path in _files(package):
        for name, value, text in assignments(ast.parse(path.read_text(encoding="utf-8")).body):
            is_match = isinstance(value, str) and value.startswith(prefix) and value != prefix
            if is_match and name.endswith(name_suffix):
                found[str(value)] = text or found.get(str(value), "")
    return dict(sorted(found.items()))


def _files(package: ModuleType) -> Iterator[Path]:
    for folder in package.__path__:
        yield from sorted(Path(folder).rglob("*.py"))
