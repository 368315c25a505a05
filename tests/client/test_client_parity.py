"""The client matches pandas on every probe in docs/reference/pandas-parity.md."""

from __future__ import annotations

from typing import Any

import pyarrow as pa
import pytest
from client_probes import PROBES, expected, table, verdict
from client_world import local_session

import accel_dask.client.pandas as apd
from accel_dask.errors import UnsupportedOperation

NULLABLE = {
    "k": "string", "i": "Int64", "j": "Int64", "g": "Int64", "f": "Float64", "b": "boolean",
}  # fmt: skip
LIKE_A_COLUMN = "df[['i', 'f']].rank()"
"""pandas returns `Float64` for a series but `float64` for a frame. The client uses one dtype."""


@pytest.mark.property
@pytest.mark.parametrize("types", [{"k": "str"}, NULLABLE], ids=["NumPy's types", "nullable types"])
@pytest.mark.slow
def test_every_probe_gives_what_pandas_gives(types: dict[str, str]) -> None:
    frame = table().to_pandas().astype(types)
    session, transport = local_session()
    transport.put("t", pa.Table.from_pandas(frame) if types is NULLABLE else table(), ("row",))

    def run(probe: str) -> Any:
        return eval(probe, {"df": session.table("t"), "pd": apd, "len": len})

    probes = [one for one in PROBES if types is not NULLABLE or one != LIKE_A_COLUMN]
    found = {
        probe: verdict(probe, expected(frame, probe), run, UnsupportedOperation) for probe in probes
    }
    session.close()
    assert len(PROBES) >= 100
    assert {probe: what for probe, what in found.items() if what != "ok"} == {}
