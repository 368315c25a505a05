"""The `open` command, which goes from a file to charts in the browser in one step."""

from __future__ import annotations

import glob
import hashlib
import json
import os
import re
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Annotated, Final
from urllib.parse import unquote, urlsplit

import typer

from accel_dask.cli import connection
from accel_dask.cli.background import starting_cluster
from accel_dask.cli.options import parse_key_value, parse_names
from accel_dask.cli.terminal import console, examples
from accel_dask.client.connection_file import Current, find_current, home
from accel_dask.errors import ConfigError
from accel_dask.local.current import require_current
from accel_dask.local.start_options import has_options
from accel_dask.model.ids import TenantId

if TYPE_CHECKING:
    from accel_dask.metastore.base import StateStore
    from accel_dask.model.datasets.dataset import Dataset, SourceSpec

OPEN_EXAMPLES = examples(
    "accel-dask open orders.parquet",
    "accel-dask open rides.csv shop.sqlite lake/events --no-browser",
    "accel-dask open 'logs/*.jsonl' --name requests --sort-by time",
    "accel-dask open s3://bucket/orders --option s3.region=eu-west-1",
)
_DEFAULT_TENANT: Final = "local"
_LINK_SECONDS: Final = 30.0
"""The timeout for requesting a sign-in link."""


def open_sources(
    locations: Annotated[
        list[str],
        typer.Argument(
            metavar="PATH_OR_URL...",
            help="Parquet, CSV or JSON lines files, Iceberg or Delta Lake tables, or databases.",
        ),
    ],
    name: Annotated[
        str | None, typer.Option(help="Name of the dataset. Default: the file's or table's name.")
    ] = None,
    tenant: Annotated[
        str | None,
        typer.Option(
            help="Tenant of the datasets, which is created if necessary. Default: the tenant of "
            f"the saved login, or else {_DEFAULT_TENANT}."
        ),
    ] = None,
    sort_by: Annotated[
        str | None,
        typer.Option(
            help="Columns to sort by, separated by commas. Default: the source's sort order, or "
            "else its first date or timestamp column."
        ),
    ] = None,
    option: Annotated[
        list[str] | None,
        typer.Option(help="Connector option as KEY=VALUE, such as delimiter=tab. Can be repeated."),
    ] = None,
    browser: Annotated[
        bool, typer.Option(help="Open the browser. With --no-browser, only print the address.")
    ] = True,
) -> None:
    """Serve files or tables from this machine, and explore them in the browser.

    Starts the local cluster if it is not running, detects the kind of each source, and publishes
    it as a dataset. Run the command again to load the sources' current data.
    """
    if not connection.is_local(None):
        raise ConfigError(
            "`accel-dask open` uses the local cluster, but ACCEL_CONFIG selects another one. Unset "
            "the variable, or use `accel-dask dataset create`."
        )
    options = dict(map(parse_key_value, option or ()))
    urls = [urlsplit(one) for one in set(locations) if one.startswith(("http://", "https://"))]
    if len({(url.netloc, url.path) for url in urls}) < len(urls):
        raise ConfigError(
            "Several URLs have the same host and path, so their datasets would have the same name. "
            "Open each of them with a separate command, and choose its name with --name."
        )
    places = [_resolve(location, name) for location in locations]
    # `up` repeats the options of its previous start.
    arguments = ["up"] if has_options(home() / "cluster") else ["up", "--postgres"]
    # The imports and the inspection of the sources overlap with the start of the cluster.
    with nullcontext() if find_current() else starting_cluster(arguments):
        from accel_dask.cli.dataset.publishing import PUBLISH_SECONDS, publish_all

        found = _detect(TenantId(tenant or _DEFAULT_TENANT), places, options, name)
        inspected = [_inspect(dataset, sort_by) for dataset in found]
    with connection.cluster_store(None) as store:
        user, owner = _administrator(store, tenant)
        datasets = [
            _declare(store, replace(dataset, tenant=owner), keeps_sort=sort_by is None)
            for dataset in inspected
        ]
        publish_all(store, datasets, wait=True, timeout=PUBLISH_SECONDS)
    current, first = require_current(), datasets[0].name
    link = _sign_in_link(current, user, first)
    _print_connections(current, user, first, link)
    if browser and link:
        _launch_browser(link)


def _resolve(location: str, name: str | None) -> str:
    """Return an absolute path or a URL. A file on a web server is downloaded first."""
    parts = urlsplit(location)
    if parts.scheme in {"http", "https"}:
        from accel_dask.cli.downloads import download

        if parts.username:
            raise ConfigError("The URL contains a user name. Download the file, and open the copy.")
        # The query string is omitted, so that a URL with a new signature refreshes the dataset.
        # It can also select other data, so a dataset with another name gets its own file.
        key = hashlib.sha256(f"{name or ''}/{parts.netloc}{parts.path}".encode()).hexdigest()[:16]
        file = home() / "downloads" / key / (PurePosixPath(unquote(parts.path)).name or "download")
        download(location, file)
        return str(file)
    if "://" in location.removeprefix("file://"):
        return location
    path = os.path.abspath(Path(location.removeprefix("file://")).expanduser())  # noqa: PTH100 - `resolve` would follow a link such as `latest`
    if Path(path).exists():
        return glob.escape(path)
    if not glob.has_magic(path):
        raise ConfigError(f"Path {location} does not exist.")
    return path


def _detect(
    tenant: TenantId, places: Sequence[str], options: Mapping[str, str], name: str | None
) -> list[Dataset]:
    from accel_dask.admin.checks import check_name
    from accel_dask.connectors.detect import detect_tables
    from accel_dask.model.datasets.dataset import Dataset

    def skipped(reason: str) -> None:
        console.print(f"Skipped: {reason}", style="yellow")

    datasets = [
        Dataset(tenant=tenant, name=name or table.name, source=table.source)
        for place in dict.fromkeys(places)
        for table in detect_tables(tenant, place, options, skipped)
    ]
    names = [dataset.name for dataset in datasets]
    for one in names:
        check_name("dataset", one)
        if names.count(one) > 1:
            raise ConfigError(
                f"{names.count(one)} tables would have the name {one}. Open each of them with a "
                "separate command, and choose its name with --name."
            )
    return datasets


def _inspect(dataset: Dataset, sort_by: str | None) -> Dataset:
    """Check that the source can be read, and return the dataset with its sort columns."""
    from accel_dask.cli.dataset.sources import describe_dataset
    from accel_dask.connectors.declaration import check_source
    from accel_dask.model.counted import counted
    from accel_dask.sql.types import Type

    check_source(dataset)
    dataset = replace(dataset, sort_by=parse_names(sort_by or ""))
    source = describe_dataset(dataset, None)
    if sort_by is None and not source.sort_by:
        # Dashboards filter by time, and sorted rows let a query skip the other periods.
        times = [column.name for column in source.columns if Type.of(column.type).is_time]
        dataset = replace(dataset, sort_by=tuple(times[:1]))
    rows = f", {counted(source.rows, 'row')}" if source.files else ""
    columns = counted(len(source.columns), "column")
    console.print(f"Found {dataset.name}: {dataset.source.connector}, {columns}{rows}")
    return dataset


def _administrator(store: StateStore, tenant: str | None) -> tuple[str, TenantId]:
    """Return a user whose token is saved, and the user's tenant. Create both if necessary."""
    from accel_dask import admin
    from accel_dask.cli.local_tokens import save_token
    from accel_dask.metastore.records import read_view
    from accel_dask.model.access.roles import ADMIN
    from accel_dask.model.tenant import Quota, User

    current, view = require_current(), read_view(store)
    users = {user.name: user for user in view.records(User)}
    saved = [users[name] for name in current.tokens if name in users]
    default = users.get(os.environ.get("ACCEL_USER") or current.default_user or "")
    if tenant is None and default is None and saved:
        tenants = ", ".join(sorted({user.tenant for user in saved}))
        raise ConfigError(f"Logins of several tenants are saved ({tenants}). Pass --tenant.")
    owner = TenantId(tenant or (default.tenant if default else _DEFAULT_TENANT))
    for user in saved:
        if user.tenant == owner and ADMIN in user.roles:
            return user.name, owner
    if view.tenant(owner) is None:
        # The default quota suits a shared cluster, but is too small for many files.
        memory = connection.cluster_settings(None).host.memory_bytes // 2
        quota = Quota(memory_bytes_per_host=memory, executor_memory_bytes=memory * 3 // 8)
        is_larger = memory > Quota().memory_bytes_per_host
        admin.create_tenant(store, owner, quota if is_larger else None, may_replace=False)
    token = admin.create_user(store, owner, owner, roles=[ADMIN], may_replace=False)
    save_token(owner, token, tenant=owner)
    return owner, owner


def _declare(store: StateStore, dataset: Dataset, *, keeps_sort: bool) -> Dataset:
    """Store the dataset. If it exists, keep the settings that the command does not give."""
    from accel_dask import admin
    from accel_dask.connectors.registry import connector_or_default

    def identity(source: SourceSpec) -> tuple[str | None, ...]:
        location = source.option(connector_or_default(source.connector).location_option)
        # Each version of an Iceberg table has another metadata file.
        table = re.sub(r"/metadata/[^/]*\.json$", "", source.option("metadata_location") or "")
        return source.connector, location, table, source.option("table"), source.option("query")

    def decide(previous: Dataset | None) -> Dataset:
        if previous is None:
            return dataset
        if identity(previous.source) != identity(dataset.source):
            raise ConfigError(
                f"Dataset {dataset.dataset_id} already exists and has another source. Choose "
                f"another name with --name, or run: accel-dask dataset delete {dataset.dataset_id}"
            )
        source = previous.source.with_options(**dict(dataset.source.options))
        return replace(
            previous, source=source, sort_by=(previous if keeps_sort else dataset).sort_by
        )

    declared = admin.declare_dataset(store, dataset.dataset_id, decide)
    if declared.sort_by:
        console.print(f"{declared.dataset_id} is sorted by {', '.join(declared.sort_by)}.")
    return declared


def _sign_in_link(current: Current, user: str, dataset: str) -> str:
    """Return a URL that signs `user` in once and shows `dataset`, or '' if HTTP is disabled."""
    from urllib.request import ProxyHandler, Request, build_opener

    if not (url := current.protocols.get("http")):
        return ""
    headers = {"authorization": f"Bearer {current.tokens[user]}"}
    request = Request(f"{url}/sign-in/link", headers=headers, method="POST")  # noqa: S310 - HTTP
    try:  # The token must not go to a proxy that the environment names.
        with build_opener(ProxyHandler({})).open(request, timeout=_LINK_SECONDS) as response:
            query = f"?link={json.load(response)['code']}"
    except OSError as error:
        console.print(
            f"warning: Cannot create a sign-in link ({error}). Sign in with the token that "
            f"`accel-dask token --user {user}` prints.",
            style="yellow",
        )
        query = ""
    return f"{url}/{query}#/explore/{dataset}"


def _print_connections(current: Current, user: str, dataset: str, link: str) -> None:
    flag, keyword = (
        ("", "") if user == current.default_user else (f" --user {user}", f'user="{user}"')
    )
    token, restart = f"accel-dask token{flag}", "accel-dask down && accel-dask up --detach"
    psql = f"The PostgreSQL protocol is off. To enable it, run: {restart} --postgres"
    tool = f"Flight SQL at {current.gateways[0]}"
    if url := current.protocols.get("postgres"):
        address = urlsplit(url)
        psql = f'PGPASSWORD="$({token})" psql postgresql://{user}@{address.netloc}/accel'
        tool = f"PostgreSQL at {address.hostname}, port {address.port}, database accel"
    console.print()
    for label, text in {
        "Browser": link or f"HTTP is off. To enable it, run: {restart} --http",
        "SQL": f"accel-dask sql{flag}",
        "psql": psql,
        "BI tool": f"{tool}, user {user}, password from `{token}`",
        "Python": f'from accel_dask.client import connect; connect({keyword}).table("{dataset}")',
        "Stop": "accel-dask down",
    }.items():
        console.print(f"{label:<8} {text}")


def _launch_browser(link: str) -> None:
    """Open `link` from a separate process, because some browsers block until they are closed."""
    subprocess.Popen(
        [sys.executable, "-I", "-m", "webbrowser", "-t", link],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        # Without TERM, Python does not choose a text browser, which would use up the link.
        env={name: value for name, value in os.environ.items() if name != "TERM"},
        start_new_session=True,
    )
