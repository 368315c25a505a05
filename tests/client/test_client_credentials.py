"""The user's token never appears in pickles, task graphs or printed objects."""

from __future__ import annotations

import copy
import pickle
import time
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import cloudpickle
import dask
import pytest
from dask.tokenize import normalize_token
from gateway_world import World

from accel_dask.client import Session, connect
from accel_dask.client.dask.task_login import TaskLogin
from accel_dask.client.transport import FlightTransport
from accel_dask.errors import ConfigError, Unauthenticated
from flightsql_gateway.authentication.authenticator import Authenticator
from flightsql_gateway.authentication.credentials import AuthorizationHeader
from flightsql_gateway.authentication.session_tokens import TEMPORARY_SECONDS

TOKEN = "secret-of-acme"
COUNTS = {"C0": 34, "C1": 33, "C2": 33}


@pytest.fixture(autouse=True)
def without_other_tokens(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("ACCEL_TOKEN", raising=False)
    monkeypatch.delenv("ACCEL_USER", raising=False)
    monkeypatch.setattr("accel_dask.client.session.find_current", lambda: None)


def objects_of(session: Session) -> Iterator[Any]:
    df = session.table("flights")
    yield from (session, session._transport.where, df, df.id, df.groupby("carrier"), df.describe())
    yield from (df.carrier.str, df.loc, df.sort_values("id").delay.rolling(2), copy.deepcopy(df))


def test_pickles_and_printed_objects_contain_no_credentials(session: Session) -> None:
    bearer = session._transport._headers.bearer.removeprefix("Bearer ")
    for one in objects_of(session):
        shown = cloudpickle.dumps(one) + repr([one, getattr(one, "__dict__", None)]).encode()
        assert TOKEN.encode() not in shown
        assert bearer.encode() not in shown


def test_an_unpickled_frame_uses_a_token_of_its_own_process(
    world: World, session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    stored = pickle.dumps(session.table("flights").groupby("carrier").size())
    session.close()

    def counts() -> dict[str, int]:
        frame = pickle.loads(stored)
        with closing(frame._session):
            return frame.compute().to_dict()

    with (
        connect(world.url, user="rival", token="secret-of-rival"),
        pytest.raises(ConfigError, match=r"acme.*ACCEL_TOKEN"),
    ):
        counts()
    with connect(world.url, user="acme", token=TOKEN):
        assert counts() == COUNTS
    monkeypatch.setenv("ACCEL_TOKEN", TOKEN)
    assert counts() == COUNTS


def test_task_graphs_run_elsewhere_without_the_users_token(session: Session) -> None:
    df = session.table("flights")
    counts, partitions = df.groupby("carrier").size(), df[["id"]].to_dask_dataframe()
    collections = [dask.delayed(dict)(counts), partitions]
    shown = repr([normalize_token(partitions.expr.operands), dict(partitions.dask)])
    session.close()
    sent = cloudpickle.dumps(collections)
    forwarded = cloudpickle.dumps(pickle.loads(sent))  # as a scheduler does
    assert TOKEN.encode() not in sent + forwarded + shown.encode()
    delayed, rows = pickle.loads(forwarded)
    assert delayed.compute(scheduler="sync") == COUNTS
    assert len(rows.compute(scheduler="sync")) == 100


def test_a_temporary_token_expires_and_cannot_be_renewed(world: World, session: Session) -> None:
    where = pickle.loads(pickle.dumps(TaskLogin(session._transport.where))).where
    with closing(FlightTransport.later(*where)) as transport:
        assert transport.names() == ["carriers", "flights"]
        with pytest.raises(Unauthenticated):
            transport.action("accel.temporary_token", {})
    with pytest.raises(Unauthenticated):
        connect(world.url, user="acme", token=where.token)

    def gateway_after(seconds: float) -> Authenticator:
        return Authenticator(world.app.routing, 60, lambda: time.time() + seconds)

    header = AuthorizationHeader(f"Bearer {where.token}")
    assert gateway_after(TEMPORARY_SECONDS - 20).authenticate(header).bearer is None
    with pytest.raises(Unauthenticated):
        gateway_after(TEMPORARY_SECONDS + 1).authenticate(header)


def test_task_is_unaffected_by_later_assignments(session: Session) -> None:
    df = session.table("flights")[["id"]]
    before = dask.delayed(list)(df)
    df["twice"] = df.id * 2
    assert dask.compute(before, dask.delayed(list)(df)) == (["id"], ["id", "twice"])
