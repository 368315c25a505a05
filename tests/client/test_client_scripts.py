"""Random scripts over adversarial tables either match pandas or are rejected by the client.

No script may give a different result or produce invalid SQL. A quick run generates a hundred
scripts, and ACCEL_CLIENT_EXAMPLES=400 generates several thousand. ACCEL_CLIENT_SEED sets the first
seed.
"""

from __future__ import annotations

import os
from collections import Counter
from typing import Any

import pandas as pd
import pyarrow as pa
import pytest
from client_probes import _shaped
from client_scripts import as_pandas, nullable_type, run_lines, shortest, write_script
from client_world import LocalTransport, local_session, same

import accel_dask.client.pandas as apd
from accel_dask.client.session import Session
from accel_dask.errors import ClientError

pytestmark = pytest.mark.property

SCRIPTS = 10 * int(os.environ.get("ACCEL_CLIENT_EXAMPLES", "12"))
FIRST = int(os.environ.get("ACCEL_CLIENT_SEED", "0"))


def put(session: Session, transport: LocalTransport, name: str, table: pa.Table) -> Any:
    """Serve `table` and return it as a frame.

    A dataset cannot have empty column names or names that differ only in case, so those columns are
    renamed on the frame.
    """
    seen: set[str] = set()
    plain, renamed = [], {}
    for index, label in enumerate(table.column_names):
        if not label or label.lower() in seen:
            renamed[f"plain_{index}"] = label
            label = f"plain_{index}"  # noqa: PLW2901
        seen.add(label.lower())
        plain.append(label)
    nullable = [p for p, field in zip(plain, table.schema, strict=True) if nullable_type(field)]
    transport.put(
        name, table.rename_columns(plain), ("row",), loaded=table.num_rows % 2 == 0,
        nullable=nullable,
    )  # fmt: skip
    return session.table(name).rename(columns=renamed)


def result_of(lines: list[str], frames: dict[str, Any], module: Any) -> Any:
    from decimal import Decimal

    scope = {"pd": module, "D": Decimal, **{name: one.copy() for name, one in frames.items()}}
    run_lines(lines, scope)
    found = scope["answer"]
    return found.compute() if hasattr(found, "compute") else found


def fault(lines: list[str], lazy: dict[str, Any], local: dict[str, Any]) -> str | None:
    """Describe how the client's result differs from pandas', or return None if it does not.

    A rejected script also returns None.
    """
    try:
        theirs = result_of(lines, local, pd)
    except Exception:  # noqa: BLE001 - no script any more
        return None
    try:
        ours = result_of(lines, lazy, apd)
    except ClientError:
        return None
    except Exception as error:  # noqa: BLE001 - an unexpected kind of error
        return f"{type(error).__name__}: {error}"
    try:
        same(_shaped(ours), _shaped(theirs), ordered=False)
    except AssertionError as error:
        return f"{error}\nours:\n{ours}\npandas':\n{theirs}"
    return None


def check(seed: int) -> str | None:
    """Run the script for `seed`, and return why it was rejected, or None if it matched pandas."""
    tables, lines, _ = write_script(seed)
    session, transport = local_session()
    try:
        lazy = {name: put(session, transport, name, table) for name, table in tables.items()}
        local = {name: as_pandas(table) for name, table in tables.items()}
        if fault(lines, lazy, local) is not None:
            few = shortest(lines, lambda some: fault(some, lazy, local) is not None)
            data = "\n".join(f"{name}:\n{frame}" for name, frame in local.items())
            text = "\n".join(few)
            pytest.fail(f"script {seed}:\n{text}\n\n{data}\n\n{fault(few, lazy, local)}")
        result_of(lines, lazy, apd)
    except ClientError as refusal:
        return str(refusal)
    finally:
        session.close()
    return None


@pytest.mark.soak
def test_random_scripts_over_hostile_tables_give_what_pandas_gives() -> None:
    refusals = [check(seed) for seed in range(FIRST, FIRST + SCRIPTS)]
    refused = Counter(one[:60] for one in refusals if one is not None)
    assert refused.total() < SCRIPTS * 0.2, refused.most_common(10)
