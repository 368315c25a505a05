"""`pip install accel-dask` is enough to ask a gateway; all else says what to install."""

from __future__ import annotations

import os
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest
from base_install import declared, plain, run_with_base
from gateway_world import World
from packaging.requirements import Requirement

from accel_dask.system import server_extra

pytestmark = pytest.mark.conformance

COMMAND = "from accel_dask.cli.main import main; main()"


@pytest.fixture
def elsewhere(tmp_path: Path) -> dict[str, str]:
    """The environment of somebody who has no cluster on his machine."""
    found = {name: value for name, value in os.environ.items() if not name.startswith("ACCEL_")}
    return {**found, "ACCEL_HOME": str(tmp_path), "COLUMNS": "250"}


@pytest.fixture
def asking(elsewhere: dict[str, str], world: World) -> dict[str, str]:
    """The same, who knows a gateway."""
    return {
        **elsewhere,
        "ACCEL_URL": world.url,
        "ACCEL_USER": "acme",
        "ACCEL_TOKEN": "secret-of-acme",
    }


def test_the_notebook_client_needs_the_base_packages_alone(asking: dict[str, str]) -> None:
    code = """
from accel_dask.client import connect

with connect() as session, session.snapshot():
    df = session.table("flights")
    late = df[df.delay >= 1].groupby("carrier").agg(n=("id", "count")).compute()
    print(late["n"].to_dict(), df.to_arrow().num_rows, df.head(2)._repr_html_().count("<tr"))
"""
    done = run_with_base(code, env=asking)
    assert done.stderr == ""
    assert done.stdout == "{'C0': 33, 'C1': 32, 'C2': 33} 100 3\n"


def test_a_query_can_be_typed_with_the_base_packages_alone(asking: dict[str, str]) -> None:
    done = run_with_base(COMMAND, "query", "--csv", "SELECT count(*) n FROM flights", env=asking)
    assert done.stdout == '"n"\n100\n', done.stderr


@pytest.mark.parametrize("option", ["--help", "--version"])
def test_the_command_line_tells_of_itself(elsewhere: dict[str, str], option: str) -> None:
    done = run_with_base(COMMAND, option, env=elsewhere)
    assert (done.returncode, done.stderr) == (0, "")
    assert "accel-dask" in done.stdout


@pytest.mark.parametrize(
    "command",
    [
        "status",
        "up --detach",
        "demo --once",
        "dataset create acme.orders --parquet /data/orders",
        "drill noisy-neighbour",
    ],
)
def test_commands_of_a_cluster_say_what_to_install(elsewhere: dict[str, str], command: str) -> None:
    done = run_with_base(COMMAND, *command.split(), env=elsewhere)
    (told,) = done.stderr.splitlines()
    assert told.startswith("error ")
    assert told.endswith('pip install "accel-dask[server]"')
    assert (done.returncode, done.stdout) == (1, "")


def test_a_query_without_a_gateway_says_how_to_name_one(elsewhere: dict[str, str]) -> None:
    done = run_with_base(COMMAND, "query", "SELECT 1", env=elsewhere)
    assert "--gateway, --user and --token-file" in " ".join(done.stderr.split())


def test_a_cluster_in_a_notebook_says_what_to_install(elsewhere: dict[str, str]) -> None:
    done = run_with_base("from accel_dask.local import LocalAccelCluster", env=elsewhere)
    assert done.stderr.splitlines()[-1].endswith('pip install "accel-dask[server]"')


def test_what_is_looked_for_is_what_the_extra_brings() -> None:
    owners = packages_distributions()
    looked_for = {plain(owners[name.partition(".")[0]][0]) for name in server_extra.PACKAGES}
    brought = {Requirement(text).name for text in declared()["optional-dependencies"]["server"]}
    assert looked_for == brought
