"""Keys for caching the results of lazy frames, as Streamlit's `st.cache_data` does."""

from __future__ import annotations

import copyreg
import hashlib
import io
import pickle
import sys
from types import FunctionType
from typing import TYPE_CHECKING, Any, Final, SupportsIndex

from accel_dask.client.user_lines import UserLine
from accel_dask.errors import UnsupportedOperation

if TYPE_CHECKING:
    from accel_dask.client.session import Session

_CACHES: Final = frozenset({"_fetched", "_fetch_sql", "_key"})
"""A frame's attributes that only cache values, and are therefore left out of its cache key."""


class Cacheable:
    """A mixin that gives a lazy frame a cache key."""

    def cache_key(self) -> str:
        """Return a string that identifies the frame's result. No query is run.

        Two frames have the same key if the same user built them with the same steps. The key
        changes when a dataset that the user can see gets a new epoch, and when the user's roles,
        grants or claims change. Streamlit's `st.cache_data` uses this key automatically.

        Raises:
            UnsupportedOperation: If a step of the frame calls a function of your own.

        Examples:
            >>> orders.head(3).cache_key() == orders.head(3).cache_key()
            True
        """
        from accel_dask.client.hybrid.steps import in_sql

        file = io.BytesIO()
        try:
            with in_sql():
                _StepPickler(file).dump(self)
        except (pickle.PicklingError, AttributeError, TypeError, RecursionError) as error:
            raise UnsupportedOperation(
                f"The frame has no cache key, because one of its steps cannot be hashed: {error}. "
                "A cached function needs this key when the frame is one of its arguments. Pass "
                "the frame without that step, and apply the step inside the function."
            ) from error
        return hashlib.sha256(file.getvalue()).hexdigest()

    def __reduce__(self) -> tuple[Any, ...]:
        """Return the cache key, because Streamlit hashes an unknown type by calling this method.

        Pickling is not affected, because it calls `__reduce_ex__`.
        """
        return str, (self.cache_key(),)

    def __reduce_ex__(self, protocol: SupportsIndex) -> tuple[Any, ...]:
        return copyreg.__newobj__, (type(self),), self.__getstate__()  # type: ignore[attr-defined]


class _StepPickler(pickle.Pickler):
    """Serializes the operations that built a frame, so that they can be hashed as a cache key.

    In place of the session, it writes a version string that changes when the user's data changes.
    """

    def persistent_id(self, obj: Any) -> Any:
        # Intern strings, so that the key does not depend on whether equal strings are one object.
        return sys.intern(obj) if type(obj) is str else None

    def reducer_override(self, obj: Any) -> Any:
        from accel_dask.client.hybrid.steps import Step
        from accel_dask.client.session import Session

        if isinstance(obj, Step):  # Calls with the same SQL can give different row labels.
            return tuple, ((obj.name, obj.arguments if obj.function else obj.frame),)
        if isinstance(obj, Session):
            return str, (_version_of(obj),)
        if isinstance(obj, Cacheable):
            own = vars(obj)
            state = [(name, own[name]) for name in sorted(own.keys() - _CACHES)]
            state = [item for item in state if item[1] is not None]
            return tuple, ((type(obj), state),)
        if isinstance(obj, UserLine):  # The line affects only warnings.
            return tuple, ()
        if _is_own_closure(obj):  # A summary keeps its steps in such functions.
            captured = [cell.cell_contents for cell in obj.__closure__ or ()]
            code = obj.__module__, obj.__qualname__, obj.__code__.co_firstlineno
            return tuple, ((code, obj.__defaults__, captured),)
        if isinstance(obj, FunctionType | type) and obj.__module__ == "__main__":
            # Pickle stores only the name, but the code and its global variables can change.
            raise pickle.PicklingError(
                f"{obj.__name__} is defined in the script or notebook, not in an imported module"
            )
        return NotImplemented


def _is_own_closure(obj: Any) -> bool:
    """Return whether `obj` is a nested function of the client. Pickle rejects such functions."""
    if not isinstance(obj, FunctionType):
        return False
    return f"{obj.__module__}".startswith("accel_dask.client.") and "<" in obj.__qualname__


def _version_of(session: Session) -> str:
    access = session._transport.action("accel.access_version", {})
    epochs = session._epochs() | dict(session._snapshots.current() or {})
    return repr((access, sorted(epochs.items()), session.options))
