"""The files of databases' tables, kept for as long as an epoch may be loaded from them.

Beside the files of a dataset lie its pins: each names the files of a snapshot. A file that no pin
names any more is removed.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Final

from accel_dask.connectors.database.extract import LEFT_SECONDS
from accel_dask.connectors.database.file_store import FileStore
from accel_dask.model.codec import decode, encode

_PINS: Final = "pins/"
_PIN: Final = re.compile(rf"(\w+)\.(\w+)/{_PINS}accel-\w+-\1-\2-.+", re.DOTALL)
"""From the place above all datasets on. Others may have put files there, too."""
_WEEK: Final = 7 * 24 * 3600.0
"""A pin that nobody prolonged for so long is of a cluster that is gone."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pin:
    """The files of a snapshot, by their names."""

    files: tuple[str, ...]
    read_ns: int
    """When they were read."""
    types: tuple[tuple[str, str], ...] = ()
    """Name and type of each column that the files store as strings."""


class RetainedFiles:
    """One dataset's."""

    def __init__(self, store: FileStore) -> None:
        self._store = store

    def labels(self) -> tuple[str, ...]:
        return _labels(self._store.ages())

    def pinned(self, snapshot: str) -> Pin | None:
        """The files of `snapshot`, if it is pinned."""
        labels = (label for label in self.labels() if label.endswith(f"-{snapshot}"))
        return next(map(self._read, labels), None)

    def pin(self, label: str, pin: Pin) -> None:
        self._store.write(_PINS + label, encode(pin))

    def unpin(self, labels: Iterable[str]) -> None:
        """Forget these pins, and remove the files that no other one names. Files that none ever did
        are left for a day: another cluster may be about to pin them."""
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

    def tend(self, held: Collection[str]) -> None:
        """Prolong the pins under the labels `held`, and remove those that are over."""
        for label in held:
            pin = self._read(label)
            if pin is not None:
                self.pin(label, pin)
        ages = self._store.ages()
        self.unpin([label for label in _labels(ages) if ages[_PINS + label] > _WEEK])

    def abandoned(self) -> frozenset[str]:
        """In the place above all datasets: those whose pins nobody prolongs any more, as when they
        were deleted while no master ran."""
        ages = self._store.ages().items()
        return frozenset(
            name.partition("/")[0] for name, age in ages if age > _WEEK and _PIN.fullmatch(name)
        )

    def _read(self, label: str) -> Pin | None:
        content = self._store.read(_PINS + label)
        return None if content is None else decode(content, Pin)


def _labels(names: Iterable[str]) -> tuple[str, ...]:
    """Of the pins among these files."""
    return tuple(sorted(name.removeprefix(_PINS) for name in names if name.startswith(_PINS)))
