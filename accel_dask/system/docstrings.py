"""Reads attribute and constant docstrings from source code. Python discards them at run time."""

from __future__ import annotations

import ast
import inspect
from collections.abc import Iterator
from itertools import zip_longest


def attribute_docstrings(cls: type) -> dict[str, str]:
    """Return the docstring of each attribute of `cls`."""
    tree = ast.parse(inspect.getsource(cls))
    (body,) = (node.body for node in tree.body if isinstance(node, ast.ClassDef))
    return {name: text for name, _, text in assignments(body)}


def assignments(body: list[ast.stmt]) -> Iterator[tuple[str, object, str]]:
    """Yield the name, constant value and docstring of each assignment."""
    for node, after in zip_longest(body, body[1:]):
        if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
            name, value = node.target.id, node.value
        elif isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name):
            name, value = node.targets[0].id, node.value
        else:
            continue
        text = ""
        if isinstance(after, ast.Expr) and isinstance(after.value, ast.Constant):
            text = inspect.cleandoc(str(after.value.value)).replace("\n", " ")
        yield name, value.value if isinstance(value, ast.Constant) else None, text
