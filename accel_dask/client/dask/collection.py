"""Dask's collection protocol for lazy frames, as used by `dask.compute` and `dask.delayed`.

A frame becomes one task that runs its query. On a Dask cluster, the worker logs in to the gateway
with a temporary token. This module does not import Dask until a task has to be run.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Mapping
from copy import copy
from typing import TYPE_CHECKING, Any, cast

from accel_dask.client.dask.task_login import TaskLogin, connected

if TYPE_CHECKING:
    from accel_dask.client.frames.lazy import Lazy


class QueryTask:
    """A Dask task that runs the query of a lazy frame.

    This wrapper prevents Dask from treating the frame as a nested collection.
    """

    def __init__(self, frame: Any, key: str) -> None:
        self._frame = copy(frame)  # Later assignments to the frame must not change the task.
        self._key = key
        self._login = TaskLogin(frame._session._transport.where)

    def __dask_tokenize__(self) -> str:
        return self._key

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        self._frame._session = copy(self._frame._session)
        self._frame._session._transport = connected(self._login.where)

    def __call__(self) -> Any:
        return self._frame.compute()


class DaskCollection:
    """A mixin that makes a lazy frame a Dask collection and adds `to_dask_dataframe`."""

    def to_dask_dataframe(self, *, dtype_backend: str = "numpy") -> Any:
        """Return a Dask DataFrame or Series with one partition per shard.

        The result is tied to the snapshot (epoch) that the dataset serves when you call this
        method. If a task runs on a host that has a copy of its shard, the task reads that copy.

        The dtypes are the same as with `compute()`, with one exception. If an integer or boolean
        column could have missing values in any shard, the column becomes float or object in every
        partition.

        The result has known divisions (the index values at the partition boundaries) if the index
        is a column of the dataset and the shards' ranges of values in that column do not overlap.

        Raises:
            UnsupportedOperation: If the frame does more than filter the rows and compute the
                columns of a single dataset.

        Examples:
            >>> partitions = session.table("orders").to_dask_dataframe()
            >>> partitions.amount.sum().compute()
            np.float64(90.0)
        """
        from accel_dask.client.dask.frame import to_dask_dataframe

        return to_dask_dataframe(cast("Lazy", self), dtype_backend=dtype_backend)

    @property
    def _dask_key(self) -> str:
        """The Dask key of this frame's task. Modifying the frame changes the key."""
        own = vars(self)
        if "_key" not in own or own["_key"][0] is not own["_view"]:
            own["_key"] = own["_view"], f"accel-query-{uuid.uuid4().hex}"
        return str(own["_key"][1])

    def __dask_graph__(self) -> Mapping[str, Any]:
        return {self._dask_key: (QueryTask(self, self._dask_key),)}

    def __dask_keys__(self) -> list[str]:
        return [self._dask_key]

    def __dask_layers__(self) -> tuple[str]:
        return (self._dask_key,)

    def __dask_tokenize__(self) -> str:
        return self._dask_key

    def __dask_postcompute__(self) -> tuple[Callable[..., Any], tuple[()]]:
        return _only, ()

    @staticmethod
    def __dask_optimize__(graph: Any, keys: Any, **_: object) -> Any:
        return graph

    @staticmethod
    def __dask_scheduler__(graph: Any, keys: Any, **options: Any) -> Any:
        from dask.threaded import get

        return get(graph, keys, **options)


def _only(results: list[Any]) -> Any:
    return results[0]
