"""Boots a Debian system with the units of deploy/systemd. The tests share it and run in order."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import psutil
import pytest
from deploy_images import IMAGE, docker_with_images
from deploy_runtime import DEPLOY, LOGS, daemon, poll, run, save_log, succeeds
from deploy_scenario import Site, no_query_fails

pytestmark = pytest.mark.deploy

MACHINE = Path("/run/machine")
SOURCES = Path("/run/sources")
UNITS = [f"accel-dask-{role}.service" for role in ("master", "worker", "gateway")]
NSPAWN = (
    "systemd-nspawn",
    f"--directory={MACHINE}",
    "--register=no",
    "--keep-unit",
    "--resolv-conf=off",
    f"--bind-ro={DEPLOY}:/deploy",
    f"--bind-ro={SOURCES}:/sources",
)
# The image has the software that docs/how-to/run-under-systemd.md installs. The remaining steps of
# that page follow the first line.
INSTALL = f"""
    userdel accel-dask && rmdir /etc/accel-dask /srv/accel-dask /var/lib/accel-dask
    host=10.200.0.1
    /opt/accel-dask/bin/accel-dask cluster init /srv/prod --postgres --storage /srv/accel-dask \\
        --master $host --worker $host --gateway $host
    install -D -m 0644 /deploy/systemd/accel-dask.sysusers.conf /etc/sysusers.d/accel-dask.conf
    systemd-sysusers
    install -m 0644 /deploy/systemd/*.service /etc/systemd/system/
    cp -r /srv/prod/$host /etc/accel-dask
    chown -R root:accel-dask /etc/accel-dask
    chmod -R u=rwX,g=rX,o= /etc/accel-dask
    install -d -o accel-dask -g accel-dask -m 0700 /srv/accel-dask
    systemctl enable {" ".join(UNITS)}
"""

Machine = tuple[str, ...]
"""The command that runs its arguments in the booted system."""


@pytest.fixture(scope="module")
def machine() -> Iterator[Machine]:
    with docker_with_images():
        (image,) = json.loads(run("docker", "image", "inspect", IMAGE))
    layers = image["GraphDriver"]["Data"]
    upper, work = Path("/run/machine-changes"), Path("/run/machine-work")
    for directory in (MACHINE, SOURCES, upper, work):
        directory.mkdir()
    options = f"lowerdir={layers['UpperDir']}:{layers['LowerDir']},upperdir={upper},workdir={work}"
    run("mount", "-t", "overlay", "-o", options, "overlay", MACHINE)
    run(*NSPAWN, "--pipe", "sh", "-ec", INSTALL)
    with daemon(*NSPAWN, "--boot") as nspawn:

        def init_processes() -> list[psutil.Process]:
            return [p for p in psutil.Process(nspawn.pid).children() if p.name() == "systemd"]

        poll(init_processes, "systemd")
        machine = ("nsenter", "--all", f"--target={init_processes()[0].pid}")
        try:
            poll(lambda: succeeds(*machine, "systemctl", "is-active", "multi-user.target"), "boot")
            yield machine
        finally:
            (LOGS / "journal.log").unlink(missing_ok=True)
            save_log("journal", *machine, "journalctl", "--no-pager")


@pytest.fixture(scope="module")
def site(machine: Machine) -> Site:
    admin = ("env", "ACCEL_CONFIG=/srv/prod/admin/accel.toml", "/opt/accel-dask/bin/accel-dask")
    site = Site((*machine, *admin), SOURCES, "host=10.200.0.1 port=15432")
    site.wait_until_healthy()
    site.create_dataset(replicas=1)
    return site


def values(machine: Machine, name: str) -> list[str]:
    """Return the value of a property of each unit."""
    return run(*machine, "systemctl", "show", "--value", f"--property={name}", *UNITS).split()


def test_units_are_valid_and_hardened(machine: Machine) -> None:
    run(*machine, "systemd-analyze", "verify", "--recursive-errors=yes", *UNITS)
    run(*machine, "systemd-analyze", "security", "--threshold=25", *UNITS)


def test_published_dataset_is_served(machine: Machine, site: Site) -> None:
    assert site.count() == site.rows
    assert values(machine, "NRestarts") == ["0"] * len(UNITS)
    for pid in values(machine, "MainPID"):
        assert run(*machine, "stat", "--format=%U", f"/proc/{pid}") == "accel-dask\n"


def test_reload_restarts_nothing(machine: Machine, site: Site) -> None:
    before = values(machine, "MainPID")
    with no_query_fails(site):
        run(*machine, "systemctl", "reload", *UNITS)
        site.publish_more_rows()
    assert values(machine, "MainPID") == before


def test_killed_master_is_restarted(machine: Machine, site: Site) -> None:
    with no_query_fails(site):
        run(*machine, "systemctl", "kill", "--signal=KILL", UNITS[0])
        poll(lambda: values(machine, "NRestarts")[0] == "1", "the restart")
        site.wait_until_healthy()
        site.publish_more_rows()


def test_data_is_served_after_stop_and_start(machine: Machine, site: Site) -> None:
    run(*machine, "systemctl", "stop", *UNITS)
    assert values(machine, "Result") == ["success"] * len(UNITS)
    run(*machine, "systemctl", "start", *UNITS)
    site.wait_until_healthy()
    assert site.count() == site.rows


def test_backup_is_restored_without_the_source(machine: Machine, site: Site) -> None:
    def lose_memory_and_etcd() -> None:
        run(*machine, "systemctl", "stop", *UNITS)
        run(*machine, "find", "/var/lib/accel-dask", "/dev/shm", "-mindepth", "1", "-delete")
        run(*machine, "systemctl", "start", *UNITS)

    as_service = (
        "runuser",
        "-u",
        "accel-dask",
        "--",
        "env",
        "ACCEL_CONFIG=/etc/accel-dask/accel.toml",
    )
    site = replace(site, command=(*machine, *as_service, "/opt/accel-dask/bin/accel-dask"))
    site.recover_from(lose_memory_and_etcd, MACHINE / "srv/accel-dask")
