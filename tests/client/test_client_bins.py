"""Bins of several days, weeks or months start at the earliest row, as in pandas."""

from __future__ import annotations

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from client_world import local_session

import accel_dask.client.pandas as apd
from accel_dask.errors import UnsupportedOperation

FREQUENCIES = ["2D", "14D", "7h", "36h", "11min", "2W", "3W-WED", "2MS", "3ME", "2QS", "2QE-FEB",
               "2YS", "2YE"]  # fmt: skip


def rows(seed: int, zone: str | None = None) -> pd.DataFrame:
    chance = np.random.default_rng(seed)
    days = 3 if seed % 2 else 1100
    start = np.datetime64("2022-01-30", "us") + np.timedelta64(int(chance.integers(0, 90)), "D")
    minutes = chance.integers(0, days * 24 * 60, 60)
    times = pd.Series(start + minutes.astype("timedelta64[m]")).dt.tz_localize(zone)
    values = pd.DataFrame({"t": times, "v": chance.integers(0, 9, 60), "k": ["a", "b"] * 30})
    return values.astype({"k": "str"})


@pytest.mark.parametrize("freq", FREQUENCIES)
@pytest.mark.soak
def test_multi_period_bins_match_pandas(freq: str) -> None:
    session, transport = local_session()
    for seed in range(6):
        if freq == "11min" and not seed % 2:
            continue  # The number of bins exceeds max_rows.
        local = rows(seed, "UTC" if seed > 3 else None)
        transport.put("t", pa.Table.from_pandas(local))
        session.refresh()
        df = session.table("t")
        pd.testing.assert_series_equal(
            df.resample(freq, on="t").v.sum().compute(), local.resample(freq, on="t").v.sum()
        )
        ours = df.groupby([apd.Grouper(key="t", freq=freq), "k"]).v.max().compute()
        theirs = local.groupby([pd.Grouper(key="t", freq=freq), "k"]).v.max()
        pd.testing.assert_series_equal(ours, theirs)
    session.close()


def test_suggested_frequencies_are_supported() -> None:
    session, transport = local_session()
    transport.put("t", pa.Table.from_pandas(rows(0)))
    with pytest.raises(UnsupportedOperation, match="'2B'") as refused:
        session.table("t").resample("2B", on="t")
    named = str(refused.value).partition("one of ")[2].partition(", optionally")[0]
    for unit in named.split(", "):
        count = 1 if unit in {"us", "ms", "s", "min"} else 2
        session.table("t").head(1).resample(f"{count}{unit}", on="t").v.sum().compute()
    session.close()


CUTS = """
pd.cut(df.t, pd.date_range("2022-02-01", periods=5, freq="60D"))
pd.cut(df.t, [pd.Timestamp("2022-02-01"), pd.Timestamp("2022-09-01"), pd.Timestamp("2024-01-01")])
pd.cut(df.t, pd.date_range("2022-02-01", periods=3, freq="YS"), labels=["old", "new"], right=False)
pd.cut(df.t, 4)
pd.cut(df.t, 3, labels=False)
pd.qcut(df.t, 4, labels=False)
pd.cut(df.t - df.t.min(), 3)
pd.cut(df.t - df.t.min(), [pd.Timedelta("0D"), pd.Timedelta("90D"), pd.Timedelta("999D")])
pd.cut(df.v, 3)
""".strip().splitlines()


@pytest.mark.parametrize("zone", [None, "Europe/Berlin"])
@pytest.mark.parametrize("step", CUTS)
def test_cut_on_timestamps_matches_pandas(step: str, zone: str | None) -> None:
    session, transport = local_session()
    local = rows(0).assign(t=lambda df: df.t.dt.tz_localize("UTC").dt.tz_convert(zone))
    if zone is not None:
        step = step.replace('freq="', f'tz="{zone}", freq="').replace('1")', f'1", tz="{zone}")')
    transport.put("t", pa.Table.from_pandas(local), loaded=True)
    expected = eval(step, {"df": local, "pd": pd})
    found = eval(step, {"df": session.table("t"), "pd": apd}).compute()
    pd.testing.assert_series_equal(found, expected, check_dtype="labels" not in step)
    session.close()
