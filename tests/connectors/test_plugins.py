"""Third-party connectors, using the example in docs/how-to/write-a-connector.md."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import tomllib
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from click.testing import Result
from memory_store import MemoryStore
from source_loads import dataset, load, plan, rows_of
from typer.testing import CliRunner

from accel_dask import admin
from accel_dask.cli import connection, terminal
from accel_dask.cli.dataset import source_test
from accel_dask.cli.main import app
from accel_dask.connectors import registry
from accel_dask.connectors.connectivity import check_connectivity
from accel_dask.connectors.connector import Capabilities
from accel_dask.connectors.declaration import detect_connector
from accel_dask.errors import ConfigError, MissingPart
from accel_dask.metastore.records import read_view
from accel_dask.model.datasets.dataset import Dataset

ROOT = Path(__file__).parents[2]
GUIDE = (ROOT / "docs/how-to/write-a-connector.md").read_text()
ROWS = [{"id": 1}, {"id": 2}, {"id": 3}]
NEEDS_DRIVER = """
from accel_dask.connectors.connector import Connector
class Plugin(Connector):
    requirement = "plugin[driver]"
    def open(self, dataset):
        import absent_driver
"""

Install = Callable[[str, str, str], None]
Run = Callable[..., Result]


def guide_block(language: str) -> str:
    (block,) = re.findall(rf"^```{language}\n(.*?)^```", GUIDE, re.MULTILINE | re.DOTALL)
    return str(block)


def clear_registry() -> None:
    for cached in (
        registry._entry_points,
        registry.load_connector,
        registry.connector_or_default,
    ):
        cached.cache_clear()


@pytest.fixture
def install(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Install]:
    """Return a function that puts a one-module distribution on the path, as pip would."""
    modules = []

    def install(name: str, value: str, code: str) -> None:
        module = value.partition(":")[0]
        info = tmp_path / module / f"{module}-1.0.dist-info"
        info.mkdir(parents=True)
        (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {module}\nVersion: 1.0\n")
        (info / "entry_points.txt").write_text(f"[accel_dask.connectors]\n{name} = {value}\n")
        (info.parent / f"{module}.py").write_text(code)
        monkeypatch.syspath_prepend(info.parent)
        modules.append(module)
        clear_registry()

    yield install
    clear_registry()
    for module in modules:
        sys.modules.pop(module, None)


@pytest.fixture
def manifest(install: Install, tmp_path: Path) -> Path:
    """Install the guide's connector, and return a manifest of `ROWS`."""
    groups = tomllib.loads(guide_block("toml"))["project"]["entry-points"]
    ((name, value),) = groups[registry.ENTRY_POINT_GROUP].items()
    install(name, value, guide_block("python"))
    data, path = tmp_path / "a.parquet", tmp_path / "orders.json"
    pq.write_table(pa.Table.from_pylist(ROWS), data)
    file = {"path": str(data), "bytes": data.stat().st_size, "rows": len(ROWS)}
    path.write_text(json.dumps(json.loads(guide_block("json")) | {"files": [file]}))
    return path


@pytest.fixture
def store() -> Iterator[MemoryStore]:
    with MemoryStore() as opened:
        admin.create_tenant(opened, "acme")
        yield opened


@pytest.fixture
def run(store: MemoryStore, monkeypatch: pytest.MonkeyPatch) -> Run:
    monkeypatch.setattr(connection, "cluster_store", lambda _: nullcontext(store))
    monkeypatch.setattr(source_test, "_has_cluster", lambda _: False)
    monkeypatch.setenv("COLUMNS", "400")
    monkeypatch.setattr(terminal.console, "_width", None)
    return lambda *command: CliRunner().invoke(app, command)


@pytest.mark.parametrize(
    "flags", ["--connector manifest --location orders.json", "--location manifest://{manifest}"]
)
def test_plugin_declares_plans_and_loads(
    flags: str, manifest: Path, run: Run, store: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(manifest.parent)
    source = flags.format(manifest=manifest).split()
    checked = run("source", "test", *source)
    assert checked.exit_code == 0, checked.output
    assert "a.parquet" in checked.output
    created = run("dataset", "create", "acme.orders", *source)
    assert created.exit_code == 0, created.output

    monkeypatch.chdir("/")
    (declared,) = read_view(store).records(Dataset)
    assert declared.source.connector == "manifest"
    assert rows_of(load(declared, plan(declared), manifest.parent / "host")) == ROWS


@pytest.mark.usefixtures("manifest")
def test_plugin_help_is_shown(run: Run) -> None:
    assert "JSON manifest" in run("source", "connectors").output
    assert "license_env" in run("source", "connectors", "manifest").output


@pytest.mark.parametrize(
    ("flags", "named"),
    [
        ("", "'path'"),
        ("--location x --table a.b", "'table'"),
        ("--location x --option licence=1", "'license'"),
        ("--location x --option license=hunter2", "license_env"),
    ],
)
@pytest.mark.usefixtures("manifest")
def test_plugin_options_are_validated(flags: str, named: str, run: Run) -> None:
    result = run("dataset", "create", "acme.orders", "--connector", "manifest", *flags.split())
    assert isinstance(result.exception, ConfigError)
    assert named in str(result.exception)
    assert "hunter2" not in str(result.exception)


def test_unknown_connector_is_not_stored(store: MemoryStore) -> None:
    admin.create_tenant(store, "shop")
    with pytest.raises(ConfigError, match=r"'orc'.*csv, delta, .*, parquet"):
        admin.create_dataset(store, dataset("/data", "orc"))
    assert [
        (step.what, step.is_ok) for step in check_connectivity(dataset("/data", "orc")).steps
    ] == [("connector", False)]


@pytest.mark.parametrize(
    ("code", "named"),
    [("1 / 0", "ZeroDivisionError"), ("", "AttributeError"), ("Plugin = str", "broken:Plugin")],
)
def test_broken_connector_does_not_affect_others(
    code: str, named: str, install: Install, run: Run
) -> None:
    install("broken", "broken:Plugin", code)
    with pytest.raises(ConfigError, match=rf"{named}.*broken, csv, delta"):
        registry.open_source(dataset("/data", "broken"))
    assert named in run("source", "connectors").output
    assert registry.capabilities_of("broken") == Capabilities()
    assert detect_connector("postgresql://db/shop", {}).name == "engine"


def test_plugin_cannot_replace_another_connector(install: Install) -> None:
    install("parquet", "impostor:Plugin", NEEDS_DRIVER)
    with pytest.raises(ConfigError, match=r"ParquetConnector.*impostor:Plugin"):
        registry.load_connector("parquet")


def test_missing_driver_names_the_requirement(install: Install) -> None:
    install("plugin", "needs_driver:Plugin", NEEDS_DRIVER)
    with pytest.raises(MissingPart, match=r"absent_driver.*plugin\[driver\]"):
        registry.open_source(dataset("", "plugin"))


def test_built_in_connectors_load_without_their_drivers() -> None:
    code = (
        "import sys; from accel_dask.connectors.registry import working_connectors\n"
        "print(*(connector.name for connector in working_connectors()))\n"
        "print(*{'duckdb', 'pyarrow', 'pyiceberg', 'deltalake', 'pymysql'} & sys.modules.keys())"
    )
    output = subprocess.check_output([sys.executable, "-c", code], text=True)
    assert output.splitlines() == [
        "csv delta duckdb ducklake engine iceberg jsonl parquet sqlite",
        "",
    ]


def test_ca_file_option_is_passed_as_a_path(tmp_path: Path) -> None:
    path = tmp_path / "ca.pem"
    path.write_text("certificates")
    declared = dataset("", "engine", uri="mysql+tls://db/shop", table="t", tls_ca_file=str(path))
    assert registry.open_source(declared)._table.settings.tls_ca_file == str(path)
