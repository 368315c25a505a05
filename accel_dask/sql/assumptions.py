"""Records what a compilation assumes about the values of its parameters.

A pass cannot read a parameter, but it can ask for a property of it, such as whether a time is a
whole hour. The compilation then serves only the statements whose values have the same property.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import Final, cast

_Values = Sequence[str]


class Assumptions:
    """The assumptions of one compilation. Passes can add to them at any time, in any thread."""

    def __init__(self, examples: _Values = ()) -> None:
        self.examples: Final = examples
        """The literals of the statement that was compiled."""
        self._known: dict[Hashable, tuple[Callable[[_Values], Hashable], Hashable]] = {}
        self._derived: list[Callable[[_Values], str]] = []

    def assume[T: Hashable](self, compute: Callable[[_Values], T], key: Hashable = None) -> T:
        """Return a property of the `examples`, and require it of every later statement.

        The property must have few values, because each one needs a compilation. Calls with the same
        `key` must compute the same property.
        """
        found = compute, compute(self.examples)
        return cast("T", self._known.setdefault(compute if key is None else key, found)[1])

    def violated_by(self, values: _Values) -> tuple[int, Hashable] | None:
        """Return the index and the value of the first property in which `values` differ, if any."""
        for index, (compute, expected) in enumerate(tuple(self._known.values())):
            if (found := compute(values)) != expected:
                return index, found
        return None

    def derive(self, compute: Callable[[_Values], str]) -> int:
        """Add a parameter whose SQL each run computes from the literals, and return its number.

        This is allowed only before the first run.
        """
        self._derived.append(compute)
        return len(self.examples) + len(self._derived) - 1

    def with_derived(self, values: _Values) -> _Values:
        """Return the literals `values`, followed by the derived parameters."""
        return [*values, *[one(values) for one in self._derived]] if self._derived else values
