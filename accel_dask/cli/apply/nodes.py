"""Walks the nodes of YAML files, remembers the line of each key, and collects errors.

Every scalar is read as a string, and each setting has its own parser. This avoids YAML's
conversions, which turn `no` into false and `010` into 8.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import yaml

from accel_dask.config import read_file_bytes
from accel_dask.errors import AccelError, ConfigError
from accel_dask.model.names import did_you_mean

Keys = tuple[str, ...]
"""The keys that lead from the top of a document to a value."""

_NULL: Final = "tag:yaml.org,2002:null"
_MERGE: Final = "tag:yaml.org,2002:merge"
_MAX_MERGE_DEPTH: Final = 8
_SURROGATE: Final = re.compile(r"[\ud800-\udfff]")
"""Matches surrogate characters. A YAML escape can produce them, but UTF-8 cannot encode them."""
_SURROGATE_MESSAGE: Final = "Escaped surrogates are not supported. Write the character itself."


@dataclass(frozen=True, slots=True, order=True)
class Place:
    """The position of a key in a file. The line is 0 for the file as a whole."""

    file: Path
    line: int = 0
    keys: Keys = ()

    def __str__(self) -> str:
        return f"{self.file}:{self.line}" if self.line else str(self.file)


@dataclass(frozen=True, slots=True, order=True)
class FileError:
    """An error at one place in a file."""

    place: Place
    message: str

    def __str__(self) -> str:
        parts = (str(self.place), ".".join(self.place.keys), self.message)
        return ": ".join(filter(None, parts))


@dataclass(frozen=True, slots=True)
class Value:
    """A YAML node, together with the position of its key in the file."""

    place: Place
    node: yaml.Node

    @property
    def is_null(self) -> bool:
        return bool(self.node.tag == _NULL)

    @property
    def is_list(self) -> bool:
        return isinstance(self.node, yaml.SequenceNode)

    def text(self) -> str:
        """Return the scalar's text, or raise `ConfigError` if the node is not a valid scalar."""
        if not isinstance(self.node, yaml.ScalarNode):
            raise ConfigError(f"Expected a single value, but found a {self.node.id}.")
        if _SURROGATE.search(self.node.value):
            raise ConfigError(_SURROGATE_MESSAGE)
        return str(self.node.value)

    def strings(self) -> tuple[str, ...]:
        """Return the text of each item of a list."""
        return tuple(Value(self.place, item).text() for item in self.node.value)


class Walker:
    """Reads mappings, and records errors instead of raising them."""

    def __init__(self) -> None:
        self.errors: Final[list[FileError]] = []
        self._places: dict[Keys, Place] = {}

    def report(self, place: Place, message: object) -> None:
        self.errors.append(FileError(place, str(message)))

    @contextmanager
    def reporting(self, place: Place) -> Iterator[None]:
        """Catch an `AccelError` from the `with` block, and record it as an error at `place`."""
        try:
            yield
        except AccelError as error:
            self.report(place, error)

    def place_of(self, keys: Keys) -> Place:
        """Return the position in the file of the key at the path `keys`.

        If the file does not have that key, return the position of the closest enclosing key.
        """
        while keys not in self._places and keys:
            keys = keys[:-1]
        return self._places[keys]

    def documents(self, file: Path) -> list[Value]:
        """Parse `file` and return its documents, except for empty ones."""
        try:
            nodes = list(yaml.compose_all(read_file_bytes(str(file), "the file"), yaml.SafeLoader))
        except ConfigError as error:
            self.report(Place(file), error)
        except yaml.MarkedYAMLError as error:
            # The error's own text quotes the line, which could contain a secret.
            problem = ", ".join(filter(None, (error.context, error.problem)))
            self.report(Place(file, error.problem_mark.line + 1), f"Invalid YAML: {problem}.")
        except yaml.YAMLError, RecursionError:
            self.report(Place(file), "The file is not a YAML text file.")
        else:
            documents = [Value(Place(file, node.start_mark.line + 1), node) for node in nodes]
            if all(document.is_null for document in documents):
                self.report(Place(file), "The file is empty. To declare nothing, write `tenants:`.")
            return [document for document in documents if not document.is_null]
        return []

    def entries(self, mapping: Value | None, depth: int = 0) -> dict[str, Value]:
        """Return the entries of a mapping, including merged ones (`<<`). Treat null as empty."""
        if mapping is None or mapping.is_null:
            return {}
        if not isinstance(mapping.node, yaml.MappingNode):
            self.report(mapping.place, f"Expected a mapping, but found a {mapping.node.id}.")
            return {}
        merged: dict[str, Value] = {}
        own: dict[str, Value] = {}
        file, keys = mapping.place.file, mapping.place.keys
        for key, node in mapping.node.value:
            line = key.start_mark.line + 1
            if not isinstance(key, yaml.ScalarNode):
                self.report(Place(file, line, keys), f"A key cannot be a {key.id}.")
            elif _SURROGATE.search(key.value):
                self.report(Place(file, line, keys), _SURROGATE_MESSAGE)
            elif key.tag == _MERGE and depth >= _MAX_MERGE_DEPTH:
                self.report(Place(file, line, keys), "The mapping is merged into itself.")
            elif key.tag == _MERGE:
                for other in node.value if isinstance(node, yaml.SequenceNode) else (node,):
                    merged = self.entries(Value(mapping.place, other), depth + 1) | merged
            elif key.value in own:
                first = own[key.value].place.line
                self.report(Place(file, line, (*keys, key.value)), f"Duplicate of line {first}.")
            else:
                own[key.value] = Value(Place(file, line, (*keys, key.value)), node)
        entries = merged | own
        if not depth:
            for value in entries.values():
                self._places.setdefault(value.place.keys, value.place)
        return entries

    def fields(
        self,
        mapping: Value | None,
        known: Collection[str] | None,
        ignored_prefix: str = "",
        *,
        with_nulls: bool = False,
    ) -> dict[str, Value]:
        """Return the non-null entries of a mapping, and report each key that is not in `known`.

        If `known` is None, the caller validates the keys. If `with_nulls` is true, null entries are
        returned too.
        """
        fields = {}
        for name, value in self.entries(mapping).items():
            place = value.place
            if ignored_prefix and name.startswith(ignored_prefix):
                continue
            if separator := re.search(r"[:=]", name):  # The rest of the key may be a secret.
                keys = (*place.keys[:-1], name[: separator.start()])
                self.report(
                    Place(place.file, place.line, keys), "Write `NAME: VALUE` with a space."
                )
            elif known is not None and name not in known:
                hint = did_you_mean(name, known) or f". Valid fields: {', '.join(known)}."
                self.report(place, f"Unknown field{hint}")
            elif with_nulls or not value.is_null:
                fields[name] = value
        return fields
