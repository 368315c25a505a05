"""The result of one statement of `Session.batch`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import pyarrow as pa

from accel_dask.client.lowering.view import View
from accel_dask.client.results.materialize import to_pandas
from accel_dask.client.results.provenance import Provenance
from accel_dask.errors import AccelError


class BatchResult:
    """The rows or the error of one statement of a batch.

    `error` is None if the statement succeeded. `provenance` has the ID of the statement's receipt,
    and the epochs that a successful statement read.

    Examples:
        >>> results = dict(session.batch({"typo": "FROM order_"}))
        >>> results["typo"].error.code
        'UNKNOWN_TABLE'
    """

    def __init__(
        self,
        outcome: pa.Table | AccelError,
        provenance: Provenance,
        view_of: Callable[[pa.Schema], View],
    ) -> None:
        self.error: Final = outcome if isinstance(outcome, AccelError) else None
        self.provenance: Final = provenance
        self._outcome = outcome
        self._view_of = view_of

    def __repr__(self) -> str:
        state = self.error.code if self.error else f"{self.provenance.rows:,} rows"
        return f"<accel BatchResult: {state}>"

    def to_arrow(self) -> pa.Table:
        """Return the rows as an Arrow table, or raise the statement's error.

        Examples:
            >>> results = dict(session.batch({"orders": "SELECT count(*) AS n FROM orders"}))
            >>> results["orders"].to_arrow().to_pydict()
            {'n': [5]}
        """
        if isinstance(self._outcome, AccelError):
            raise self._outcome
        return self._outcome

    def to_pandas(self, *, dtype_backend: str = "numpy") -> Any:
        """Return the rows as a pandas DataFrame, or raise the statement's error.

        Examples:
            >>> results = dict(session.batch({"orders": "SELECT count(*) AS n FROM orders"}))
            >>> results["orders"].to_pandas()
               n
            0  5
        """
        table = self.to_arrow()
        return to_pandas(
            table, self._view_of(table.schema), dtype_backend=dtype_backend, is_series=False,
            provenance=self.provenance,
        )  # fmt: skip
