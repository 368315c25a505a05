"""The line of the user's code that a warning is about, where Python then shows and counts it."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable
from dataclasses import dataclass
from types import FrameType, FunctionType
from typing import Any, Final

_OURS: Final = __name__.rpartition(".")[0]
OF_TEMPORARY: Final = 3
"""What `sys.getrefcount(self)` returns in `__setitem__` of an object that no variable refers to."""


@dataclass(frozen=True, slots=True)
class UserLine:
    """A line that called the client."""

    file: str
    number: int
    function: str
    module: str

    def run(self, step: Callable[[Any], Any], value: Any) -> Any:
        """`step(value)` as if this line did it. pandas warns about the first line that is not its
        own; where it completes an answer that is not the one that asked for the step."""
        module = sys.modules.get(self.module)
        names = vars(module) if module else {"__name__": self.module}
        code = _APPLY.__code__.replace(
            co_filename=self.file, co_firstlineno=self.number, co_name=self.function
        )
        return FunctionType(code, names)(step, value)


_APPLY: Final = lambda step, value: step(value)  # noqa: E731 - on one line, as what it stands for


def user_line() -> UserLine:
    """The line that called the client."""
    frame, _ = _user_frame()
    code, module = frame.f_code, frame.f_globals.get("__name__", "__main__")
    return UserLine(code.co_filename, frame.f_lineno, code.co_name, module)


def user_variables() -> dict[str, Any]:
    """Return the variables that are visible at the line that called the client."""
    frame, _ = _user_frame()
    return {**frame.f_globals, **frame.f_locals}


def warn(text: str, category: type[Warning] = UserWarning) -> None:
    """Warn about the line that called the client."""
    _, level = _user_frame()
    warnings.warn(text, category, stacklevel=level)


def warn_if_chained(references: int) -> None:
    """Warn, as pandas does, of an assignment to an object that has no other `references`.

    Python 3.14 does not count the references of local variables, so nothing is reported there.
    """
    if references <= 0 and sys.version_info < (3, 14):
        from pandas.errors import ChainedAssignmentError

        warn(
            "A chained assignment such as df[name][mask] = value changes only a temporary object. "
            "Use df.loc[mask, name] = value.",
            ChainedAssignmentError,
        )


def _user_frame() -> tuple[FrameType, int]:
    """The innermost frame that is not the client's, and its level above that of the caller."""
    frame, level = sys._getframe(1), 1
    while frame.f_back is not None and _is_ours(frame):
        frame, level = frame.f_back, level + 1
    return frame, level


def _is_ours(frame: FrameType) -> bool:
    return f"{frame.f_globals.get('__name__')}.".startswith(f"{_OURS}.")
