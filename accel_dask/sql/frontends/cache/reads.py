"""Records which session state a translation reads, such as the time zone.

The cache reuses a translation only if that state is unchanged. By default, every attribute that is
read from the context gets recorded. A new translation rule therefore needs no extra code to be
cached correctly.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from dataclasses import is_dataclass
from operator import attrgetter
from typing import Any, Final, cast

from accel_dask.errors import AccelError

_MISSING: Final = object()

Reads = Sequence[tuple[Callable[[Any], object], object]]
"""A record of what a translation has read from its context. Each item is a pair: a function that
repeats one read, and the value that the read returned.
"""


def are_unchanged(reads: Reads, context: object) -> bool:
    """Repeat the recorded `reads` on `context`, and return whether the results are unchanged."""
    try:
        for read, expected in reads:
            found = read(context)
            if found is not expected and (type(found) is not type(expected) or found != expected):
                return False
    # The caller then translates the statement, which reports this error or an earlier one.
    except AccelError:
        return False
    return True


class ReadLog:
    """The values that one translation read from its context, in order and without duplicates."""

    def __init__(self, excluded: Set[str]) -> None:
        """Create an empty log. Reads of the attributes named in `excluded` are not recorded."""
        self.excluded: Final = excluded
        self._reads: dict[tuple[object, ...], tuple[Callable[[Any], object], object]] = {}
        self.is_repeatable = True
        """False if a read raised an error, or if repeating a read changed its result."""

    @property
    def reads(self) -> Reads:
        return tuple(self._reads.values())

    def observe[C](self, context: C) -> C:
        """Return a proxy for `context`. Each attribute read on the proxy is added to this log."""
        return cast("C", _Observed(context, "", self))

    def add(self, key: tuple[object, ...], read: Callable[[Any], object], result: object) -> None:
        self.is_repeatable &= self._reads.setdefault(key, (read, result))[1] == result


class _Observed:
    """A proxy that records each attribute read in a `ReadLog`.

    It wraps a translation context, or a dataclass inside the context.
    """

    def __init__(self, target: object, prefix: str, log: ReadLog) -> None:
        self.__dict__["_observed"] = target, prefix, log

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._observed[0], name, value)

    def __getattr__(self, name: str) -> Any:
        target, prefix, log = self.__dict__["_observed"]
        value, path = getattr(target, name), prefix + name
        if path in log.excluded:
            if not callable(value):
                return value
        elif isinstance(value, Mapping):
            value = _ObservedMapping(value, path, log)
        elif callable(value):
            value = _observed_function(value, path, log)
        elif is_dataclass(value):
            value = _Observed(value, f"{path}.", log)
        else:
            log.add((path,), attrgetter(path), value)
        self.__dict__[name] = value  # Later reads of this attribute bypass this method.
        return value


class _ObservedMapping(Mapping[object, object]):
    def __init__(self, target: Mapping[object, object], path: str, log: ReadLog) -> None:
        self._target, self._path, self._log = target, path, log

    def __getitem__(self, key: object) -> object:
        get, value = attrgetter(self._path), self._target.get(key, _MISSING)
        self._log.add((self._path, key), lambda context: get(context).get(key, _MISSING), value)
        return self._target[key]

    def __iter__(self) -> Iterator[object]:
        get = attrgetter(self._path)
        self._log.add((self._path,), lambda context: list(get(context)), list(self._target))
        return iter(self._target)

    def __len__(self) -> int:
        return sum(1 for _ in self)


def _observed_function(
    function: Callable[..., object], path: str, log: ReadLog
) -> Callable[..., object]:
    get = attrgetter(path)

    def call(*arguments: object) -> object:
        try:
            result = function(*arguments)
        except BaseException:
            log.is_repeatable = False
            raise
        log.add((path, *arguments), lambda context: get(context)(*arguments), result)
        return result

    return call
