"""The base install is enough to query a gateway. Other features name the extra that they need."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from importlib.machinery import EXTENSION_SUFFIXES
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest
import sqlglot
from base_install import declared, plain, run_with_base
from gateway_world import World
from packaging.requirements import Requirement

from accel_dask.system import server_extra

pytestmark = [pytest.mark.conformance, pytest.mark.slow]

COMMAND = "from accel_dask.cli.main import main; main()"


@pytest.fixture
def bare_env(tmp_path: Path) -> dict[str, str]:
    """Return the environment of a machine without a local cluster."""
    found = {name: value for name, value in os.environ.items() if not name.startswith("ACCEL_")}
    return {**found, "ACCEL_HOME": str(tmp_path), "COLUMNS": "250"}


@pytest.fixture
def gateway_env(bare_env: dict[str, str], world: World) -> dict[str, str]:
    """Return the same environment with a gateway's URL and credentials."""
    return {
        **bare_env,
        "ACCEL_URL": world.url,
        "ACCEL_USER": "acme",
        "ACCEL_TOKEN": "secret-of-acme",
    }


def test_notebook_client_needs_only_base_packages(gateway_env: dict[str, str]) -> None:
    code = """
from accel_dask.client import connect

with connect(strict=True) as session, session.snapshot():
    df = session.table("flights")
    late = df[df.delay >= 1].groupby("carrier").agg(n=("id", "count")).compute()
    print(late["n"].to_dict(), df.to_arrow().num_rows, df.head(2)._repr_html_().count("<tr"))
"""
    done = run_with_base(code, env=gateway_env)
    assert done.stderr == ""
    assert done.stdout == "{'C0': 33, 'C1': 32, 'C2': 33} 100 3\n"


def test_query_command_needs_only_base_packages(gateway_env: dict[str, str]) -> None:
    done = run_with_base(
        COMMAND, "query", "--csv", "SELECT count(*) n FROM flights", env=gateway_env
    )
    assert done.stdout == '"n"\n100\n', done.stderr


@pytest.mark.parametrize("option", ["--help", "--version"])
def test_help_and_version_need_only_base_packages(bare_env: dict[str, str], option: str) -> None:
    done = run_with_base(COMMAND, option, env=bare_env)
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
def test_cluster_commands_name_the_missing_extra(bare_env: dict[str, str], command: str) -> None:
    done = run_with_base(COMMAND, *command.split(), env=bare_env)
    (message,) = done.stderr.splitlines()
    assert message.startswith("error ")
    assert 'pip install ".[server]"' in message
    assert (done.returncode, done.stdout) == (1, "")


def test_query_without_gateway_names_the_connection_options(bare_env: dict[str, str]) -> None:
    done = run_with_base(COMMAND, "query", "SELECT 1", env=bare_env)
    assert "--gateway, --user and --token-file" in " ".join(done.stderr.split())


def test_local_cluster_import_names_the_missing_extra(bare_env: dict[str, str]) -> None:
    done = run_with_base("from accel_dask.local import LocalAccelCluster", env=bare_env)
    assert 'pip install ".[server]"' in done.stderr.splitlines()[-1]


@pytest.mark.parametrize("command", ["status", "up --detach"])
def test_cluster_commands_reject_a_compiled_sqlglot(
    bare_env: dict[str, str], tmp_path: Path, command: str
) -> None:
    # sqlglotc installs an extension module beside each source file that it replaces.
    package = tmp_path / "packages" / "sqlglot"
    shutil.copytree(Path(sqlglot.__file__).parent, package)
    (package / f"parser{EXTENSION_SUFFIXES[0]}").touch()
    done = subprocess.run(
        [sys.executable, "-c", COMMAND, *command.split()],
        env=bare_env | {"PYTHONPATH": str(package.parent)},
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    (message,) = done.stderr.splitlines()
    assert "pip uninstall sqlglotc" in message
    assert (done.returncode, done.stdout) == (1, "")


def test_server_check_matches_the_server_extra() -> None:
    owners = packages_distributions() | {"google": ["protobuf"]}  # Others share this namespace.
    looked_for = {plain(owners[name.partition(".")[0]][0]) for name in server_extra.PACKAGES}
    brought = {Requirement(text).name for text in declared()["optional-dependencies"]["server"]}
    assert looked_for == brought
