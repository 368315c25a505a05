"""Keeps extracted files until no epoch needs them.

A *pin* is a small file that lists one snapshot's extracted files. Pins are stored next to the
dataset's extracted files. An extracted file is removed when no pin lists it anymore.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Final

from accel_dask.connectors.database.extract import LEFT_SECONDS
from accel_dask.connectors.database.file_store import FileStore
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.descriptions import NO_DESCRIPTIONS, Descriptions

_PINS: Final = "pins/"
_PIN: Final = re.compile(rf"(\w+)\.(\w+)/{_PINS}accel-\w+-\1-\2-.+", re.DOTALL)
"""Matches the path of a pin file, relative to `extract_dir`, and no other file's path."""
_WEEK: Final = 7 * 24 * 3600.0
"""The lifetime of a pin that is not renewed, in seconds.

After this time, the cluster that created the pin has presumably been shut down.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pin:
    """The list of a snapshot's extracted files. Listed files are protected from deletion."""

    files: tuple[str, ...]
    read_ns: int
    """The time at which the table was read."""
    types: tuple[tuple[str, str], ...] = ()
    """The columns that are stored as strings in the files, as (name, DuckDB type) pairs.

    For example, ENUM and INTERVAL columns are stored in this way.
    """
    inferred: tuple[tuple[str, str], ...] = ()
    """The columns whose types were inferred from their values, as (name, type) pairs.

    The next extraction uses the same types, so a refresh cannot change the type of a column.
    """
    inferred_with: str = ""
    """A hash of the options that the inferred types depend on."""
    descriptions: Descriptions = NO_DESCRIPTIONS
    """The source's comments. In the files, they would make a new comment reload the rows."""


class RetainedFiles:
    """Manages one dataset's extracted files, and the pins that protect them from deletion."""

    def __init__(self, store: FileStore) -> None:
        self._store = store

    def labels(self) -> tuple[str, ...]:
        return _labels(self._store.ages())

    def pinned(self, snapshot: str) -> Pin | None:
        """Return the pin of `snapshot`, or None if it is not pinned."""
        labels = (label for label in self.labels() if label.endswith(f"-{snapshot}"))
        return next(map(self._read, labels), None)

    def inferred(self, options_hash: str) -> tuple[tuple[str, str], ...]:
        """Return the types that were last inferred with the options that have this hash."""
        pins = (pin for pin in map(self._read, self.labels()) if pin is not None)
        matching = [pin for pin in pins if pin.inferred_with == options_hash]
        return max(matching, key=lambda pin: pin.read_ns).inferred if matching else ()

    def pin(self, label: str, pin: Pin) -> None:
        self._store.write(_PINS + label, encode(pin))

    def unpin(self, labels: Iterable[str]) -> None:
        """Remove the pins with the given labels, and delete the files that no other pin lists.

        A file that was never pinned is kept for a day, because another cluster might be about to
        pin it.
        """
        labels = tuple(labels)
        released = {file for label in labels if (pin := self._read(label)) for file in pin.files}
        self._store.remove([_PINS + label for label in labels])
        ages = self._store.ages()
        pins = [pin for label in _labels(ages) if (pin := self._read(label)) is not None]
        needed = {file for pin in pins for file in pin.files}
        self._store.remove(
            name
            for name, age in ages.items()
            if name not in needed
            and not name.startswith(_PINS)
            and (name in released or age > LEFT_SECONDS)
        )

    def renew(self, labels: Collection[str]) -> None:
        """Renew the pins with the given labels, and remove the pins that have expired."""
        for label in labels:
            pin = self._read(label)
            if pin is not None:
                self.pin(label, pin)
        ages = self._store.ages()
        self.unpin([label for label in _labels(ages) if ages[_PINS + label] > _WEEK])

    def abandoned(self) -> frozenset[str]:
        """Return the names of the datasets that have expired pins.

        This finds datasets that were deleted while no master was running. Call it on an instance
        that was created for the whole `extract_dir`, not for the directory of one dataset.
        """
        ages = self._store.ages().items()
        return frozenset(
            name.partition("/")[0] for name, age in ages if age > _WEEK and _PIN.fullmatch(name)
        )

    def _read(self, label: str) -> Pin | None:
        content = self._store.read(_PINS + label)
        return None if content is None else decode(content, Pin)


def _labels(names: Iterable[str]) -> tuple[str, ...]:
    """Return the sorted labels of the pin files in `names`, ignoring all other files."""
    return tuple(sorted(name.removeprefix(_PINS) for name in names if name.startswith(_PINS)))
