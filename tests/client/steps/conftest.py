"""Fixtures that serve each test module's own pandas frame, `local`, from an in-process DuckDB."""

from __future__ import annotations

from collections.abc import Iterator

import pandas as pd
import pyarrow as pa
import pytest
from client_world import local_session

from accel_dask.client.options import Options
from accel_dask.client.session import Session


@pytest.fixture(scope="module")
def session(local: pd.DataFrame, request: pytest.FixtureRequest) -> Iterator[Session]:
    """Yield a session with `local` as table `t`, sorted by the module's `SORTED_BY` if defined."""
    session, transport = local_session()
    sorted_by = getattr(request.module, "SORTED_BY", ())
    transport.put("t", pa.Table.from_pandas(local), sorted_by, loaded=True)
    with session:
        yield session


@pytest.fixture
def large(session: Session) -> Session:
    """Return a session with hybrid execution, for which table `t` is too large to fetch."""
    return Session(session._transport, Options(max_local_rows=1, max_rows=50))
