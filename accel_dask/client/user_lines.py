"""Makes warnings point at the line of user code that called the client."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable
from dataclasses import dataclass
from types import FrameType, FunctionType
from typing import Any, Final

_CLIENT_PACKAGE: Final = __name__.rpartition(".")[0]
TEMPORARY_REFCOUNT: Final = 2
"""The value of `sys.getrefcount` for a temporary object, measured inside its `__setitem__`.

An object is temporary if no variable refers to it.
"""


@dataclass(frozen=True, slots=True)
class UserLine:
    """A line of user code that called the client."""

    file: str
    number: int
    function: str
    module: str

    def run(self, step: Callable[[Any], Any], value: Any) -> Any:
        """Call `step(value)` so that any pandas warning points at this line of user code.

        pandas attributes a warning to the first stack frame outside pandas. That frame would
        normally belong to the client library. This method therefore calls `step` through a
        generated function, which has the file name and line number of the user's code.
        """
        module = sys.modules.get(self.module)
        names = vars(module) if module else {"__name__": self.module}
        code = _APPLY.__code__.replace(
            co_filename=self.file, co_firstlineno=self.number, co_name=self.function
        )
        return FunctionType(code, names)(step, value)


_APPLY: Final = lambda step, value: step(value)  # noqa: E731 - a short alias


def user_line() -> UserLine:
    """Return the line of user code that called the client."""
    frame, _ = _user_frame()
    code, module = frame.f_code, frame.f_globals.get("__name__", "__main__")
    return UserLine(code.co_filename, frame.f_lineno, code.co_name, module)


def user_variables() -> dict[str, Any]:
    """Return the variables that are visible at the line that called the client."""
    frame, _ = _user_frame()
    return {**frame.f_globals, **frame.f_locals}


def warn(text: str, category: type[Warning] = UserWarning) -> None:
    """Issue a warning that points at the line that called the client."""
    _, level = _user_frame()
    warnings.warn(text, category, stacklevel=level)


def warn_if_chained(references: int, target: object) -> None:
    """Warn about a chained assignment such as `df[name][mask] = value`, as pandas does.

    Call this function directly from `__setitem__`. `references` counts the references from user
    code to `target`, the modified object. If there are none, the assignment is lost.
    """
    # The interpreter borrows the reference of a local variable, so the count can omit it.
    if references <= 0 and not any(one is target for one in sys._getframe(2).f_locals.values()):
        from pandas.errors import ChainedAssignmentError

        warn(
            "A chained assignment such as df[name][mask] = value changes only a temporary object. "
            "Use df.loc[mask, name] = value.",
            ChainedAssignmentError,
        )


def _user_frame() -> tuple[FrameType, int]:
    """Return the innermost stack frame outside the client, and its `stacklevel` for a warning."""
    frame, level = sys._getframe(1), 1
    while frame.f_back is not None and _is_client_frame(frame):
        frame, level = frame.f_back, level + 1
    return frame, level


def _is_client_frame(frame: FrameType) -> bool:
    return f"{frame.f_globals.get('__name__')}.".startswith(f"{_CLIENT_PACKAGE}.")
