"""The generated parts of the notebook client's reference."""

from __future__ import annotations

import inspect
import re
import textwrap
from collections.abc import Iterator
from functools import cached_property
from typing import Any, Final

import accel_dask.client
from accel_dask.system.docstrings import attribute_docstrings
from docs_site import code
from docs_site.text import entries, named, paragraph, value

_CLASSES: Final = {
    "Session": code.Session,
    "BatchResult": code.BatchResult,
    "DataFrame": code.DataFrame,
    "Series": code.Series,
    "Series.str": code.Strings,
    "Series.dt": code.DateTimes,
    "Series.struct": code.Structs,
    "Series.list": code.Lists,
    "DataFrame.groupby": code.DataFrameGroupBy,
    "Series.groupby": code.SeriesGroupBy,
    "DataFrame.rolling, expanding": code.MovingFrame,
    "Series.rolling, expanding": code.Moving,
}


def connect() -> str:
    return f"`{_signature('connect', code.connect)}`\n\n{_markdown(code.connect)}"


def options() -> str:
    default, docstrings = code.Options(), attribute_docstrings(code.Options)
    return entries(
        (named(name, f"default: {value(getattr(default, name))}"), docstrings[name])
        for name in inspect.signature(code.Options).parameters
    )


def classes() -> str:
    """Return the example data, followed by every public class with its members."""
    parts = ["## Example data", _markdown(accel_dask.client).partition("\n\n")[2]]
    for title, cls in _CLASSES.items():
        prefix = title.partition(",")[0]
        parts += [f"## {title}", _markdown(cls), *_sections(prefix, _members(cls))]
    return "\n\n".join(parts)


def functions() -> str:
    """Return the functions that `accel_dask.client.pandas` defines."""
    return "\n\n".join(_sections("pd", _functions()))


def public_api() -> Iterator[tuple[str, Any]]:
    """Yield the name and object of everything in the reference that must have an example."""
    yield "connect", code.connect
    for title, cls in _CLASSES.items():
        if ">>>" in (inspect.getdoc(cls) or ""):
            yield title, cls
        yield from ((f"{title}.{name}", member) for name, member in _members(cls).items())
    yield from ((f"pd.{name}", function) for name, function in _functions().items())


def _functions() -> dict[str, Any]:
    return {
        name: function
        for name, function in sorted(vars(code.pandas).items())
        if inspect.isfunction(function)
        and (function.__module__ == code.pandas.__name__ or name in code.pandas.__all__)
        and not name.startswith("_")
    }


def _members(cls: type) -> dict[str, Any]:
    members = {name: inspect.getattr_static(cls, name) for name in dir(cls) if name[0] != "_"}
    return {
        name: member
        for name, member in members.items()
        if isinstance(member, property | cached_property)
        or (inspect.isfunction(member) and not _is_internal(member))
    }


def _sections(prefix: str, members: dict[str, Any]) -> Iterator[str]:
    for name, member in members.items():
        is_function = inspect.isfunction(member)
        yield f"### {prefix}.{name}"
        original = (member if is_function else member.fget).__name__.strip("_")
        if original != name and original in members:
            yield f"An alias of `{original}`."
            continue
        if is_function:
            yield f"`{_signature(name, member)}`"
        yield _markdown(member)


def _markdown(documented: Any) -> str:
    """Convert a docstring with `Args:`, `Raises:` and `Examples:` sections to Markdown."""
    description, *sections = re.split(
        r"^(Args|Raises|Examples):\n", inspect.getdoc(documented) or "", flags=re.MULTILINE
    )
    parts = [description.strip()]
    for title, indented in zip(sections[::2], sections[1::2], strict=True):
        body = textwrap.dedent(indented).strip()
        if title == "Examples":
            transcript = re.sub(r"  # doctest:.*|<BLANKLINE>", "", body)
            parts.append(f"```pycon\n{transcript}\n```")
            continue
        items = (paragraph(item).partition(": ") for item in re.split(r"\n(?=\S)", body))
        label = "Arguments" if title == "Args" else title
        parts += [f"**{label}**", "\n".join(f"- `{name}`: {text}" for name, _, text in items)]
    return "\n\n".join(parts)


def _is_internal(function: Any) -> bool:
    """Return whether `function` is used only inside the client, or only raises an error."""
    found = inspect.signature(function)
    names = [name for name in found.parameters if name != "self"]
    only_refuses = bool(names) and all(name.startswith("_") for name in names)
    return "compiled" in names or found.return_annotation == "Expr" or only_refuses


def _signature(name: str, function: Any) -> str:
    """Return the signature without annotations, which keeps it short."""
    found = inspect.signature(function)
    plain = [
        one.replace(annotation=inspect.Parameter.empty)
        for one in found.parameters.values()
        if one.name != "self"
    ]
    return f"{name}{found.replace(parameters=plain, return_annotation=inspect.Signature.empty)}"
