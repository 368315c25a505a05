"""The `%%accel` cell magic for SQL. Load it with `%load_ext accel_dask.client.magic`."""

from __future__ import annotations

from typing import Any

from accel_dask.client.pandas import read_sql, use_session
from accel_dask.client.session import connect


def load_ipython_extension(ipython: Any) -> None:
    """Register the magic. IPython calls this function for `%load_ext`."""

    def accel(line: str, cell: str | None = None) -> Any:
        """Run the cell's SQL on the default session and return a pandas frame.

        `%%accel name` also stores the frame in the variable `name`. The line magic `%accel
        grpc://host:port` connects to a gateway.
        """
        words = line.split()
        if cell is None:
            use_session(connect(*words[:1]))
            return None
        result = read_sql(cell).compute()
        if words:
            ipython.push({words[0]: result})
        return result

    ipython.register_magic_function(accel, "line_cell", "accel")
