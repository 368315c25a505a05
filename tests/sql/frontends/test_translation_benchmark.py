"""The translation benchmark has a valid case for every function of both dialects."""

from __future__ import annotations

import re
import runpy
from pathlib import Path

from accel_dask.sql.frontends.mysql import aggregates
from accel_dask.sql.frontends.mysql.calls import SCALARS
from accel_dask.sql.frontends.postgres.translate.calls import SIGNATURES

BENCHMARK = runpy.run_path(str(Path(__file__).parents[3] / "benchmarks" / "translation.py"))
CASES = BENCHMARK["all_cases"]()


def test_benchmark_calls_every_function() -> None:
    functions = {
        "PostgreSQL": {name for name in SIGNATURES if name[0].isalpha()},
        "MySQL": {*SCALARS, *aggregates.FUNCTIONS},
    }
    for dialect, names in functions.items():
        text = " ".join(case.expression for case in CASES if case.dialect == dialect)
        assert names - set(re.findall(r"\w+", text)) == set()


def test_every_case_translates_and_binds() -> None:
    with BENCHMARK["open_database"](0) as database:
        for case in CASES:
            for query in BENCHMARK["queries_of"](case):
                assert database.sql(query).columns
