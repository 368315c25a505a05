"""The lock file, the workflows and the package metadata agree with each other."""

from __future__ import annotations

import re
import subprocess

import pytest
import yaml
from base_install import declared
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from required_programs import find_program
from scheduling import ROOT

from accel_dask import __version__

WORKFLOWS = sorted((ROOT / ".github" / "workflows").glob("*.yml"))
PYTHONS = re.findall(r"Python :: (3\.\d+)", " ".join(declared()["classifiers"]))


def pins() -> list[Requirement]:
    """Parse the lock file. An option such as an index address is not a valid requirement."""
    lines = (ROOT / "requirements.lock").read_text().splitlines()
    return [Requirement(line) for line in lines if not line.startswith("#")]


def test_lock_file_has_only_exact_versions() -> None:
    for pin in pins():
        assert [clause.operator for clause in pin.specifier] == ["=="], pin


@pytest.mark.parametrize("python", PYTHONS)
def test_lock_file_satisfies_every_declared_dependency(python: str) -> None:
    environment = {"python_version": python, "python_full_version": f"{python}.0"}
    versions = {
        pin.name: next(iter(pin.specifier)).version
        for pin in pins()
        if pin.marker is None or pin.marker.evaluate(environment)
    }
    groups = [declared()["dependencies"], *declared()["optional-dependencies"].values()]
    for wanted in (Requirement(line) for group in groups for line in group):
        if wanted.name != declared()["name"]:
            version = versions.get(canonicalize_name(wanted.name))
            assert version is not None, f"{wanted} is not locked: run `make lock`"
            assert version in wanted.specifier, f"{wanted} is locked at {version}: run `make lock`"


def test_workflows_pass_actionlint() -> None:
    done = subprocess.run(
        [find_program("actionlint"), *WORKFLOWS],
        cwd=ROOT, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr


def test_workflows_call_existing_make_targets() -> None:
    targets = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    called = {
        target
        for workflow in WORKFLOWS
        for target in re.findall(r"\bmake ([a-z-]+)", workflow.read_text())
    }
    assert {"chaos", "coverage", "upgrade"} <= called <= targets


def test_ci_runs_on_every_supported_python() -> None:
    workflow = yaml.safe_load((ROOT / ".github" / "workflows" / "ci.yml").read_text())
    assert workflow["jobs"]["test"]["strategy"]["matrix"]["python"] == PYTHONS


@pytest.mark.parametrize(
    ("file", "text"),
    [
        ("CHANGELOG.md", "\n## {} ("),
        ("deploy/compose.yaml", "accel-dask:{}"),
        ("deploy/helm/accel-dask/Chart.yaml", "appVersion: {}\n"),
        ("docs/how-to/deploy-with-containers.md", "accel-dask:{}"),
        ("docs/how-to/install.md", "accel_dask-{}-"),
        ("integrations/superset/pyproject.toml", 'version = "{}"'),
    ],
)
def test_file_has_the_version_of_the_package(file: str, text: str) -> None:
    assert text.format(__version__) in (ROOT / file).read_text()


def test_no_page_or_message_installs_the_package_by_name() -> None:
    """The package is not on PyPI. The pattern also matches across adjacent string literals."""
    by_name = re.compile(
        r"""(?:pipx?|uv tool) install(?:[\s"'\\]|f["']|--?[\w-]+)+accel[-_]dask(?!-\d)"""
    )
    files = [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/*.ipynb")]
    files += [*ROOT.glob("accel_dask/**/*.py"), *ROOT.glob("flightsql_gateway/**/*.py")]
    assert [file for file in files if by_name.search(file.read_text())] == []
