"""The `apply`, `diff` and `export` commands."""

from __future__ import annotations

import os
import time
import traceback
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer
from rich.text import Text

from accel_dask.admin.configuration import (
    Difference,
    Plan,
    Policy,
    apply_plan,
    declared_records,
    plan_changes,
    plan_errors,
    uploaded_datasets,
)
from accel_dask.admin.tenants import require_tenant
from accel_dask.cli import connection
from accel_dask.cli.dataset.publishing import PUBLISH_SECONDS, publish_all
from accel_dask.cli.dataset.settings import depends_on_source, is_immediate
from accel_dask.cli.dataset.sources import CheckOption, describe_dataset, warn_about_checks
from accel_dask.cli.local_tokens import forget_tokens, save_token
from accel_dask.cli.options import ConfigOption, TimeoutOption, YesOption, parse_duration
from accel_dask.cli.tenants import warn_if_over_budget
from accel_dask.cli.terminal import confirm, console, errors, examples, listed
from accel_dask.config import read_file_bytes
from accel_dask.errors import (
    AccelError,
    ConcurrentChange,
    ConfigError,
    InvalidFiles,
    LoadError,
    MalformedData,
    NotAcceleratable,
    SchemaUnsupported,
    without_signatures,
)
from accel_dask.metastore.records import read_view
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import decode, encode
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.tenant import Tenant, User

if TYPE_CHECKING:
    from accel_dask.cli.apply.reading import Reader

DIFFERENT: Final = 1
"""The exit code of `diff` if applying the files would change the cluster."""
FAILED: Final = 2
"""The exit code of `diff` after an error."""
_STYLES: Final = {"+": "green", "-": "red", "~": "yellow"}

APPLY_EXAMPLES = examples(
    "accel-dask apply -f tenants.yaml",
    "accel-dask apply -f tenants/ --prune --yes",
    "accel-dask apply -f acme.yaml --tenant acme --prune --no-wait",
)
DIFF_EXAMPLES = examples("accel-dask diff -f tenants.yaml", "accel-dask diff -f tenants/ --prune")
EXPORT_EXAMPLES = examples(
    "accel-dask export > tenants.yaml",
    "accel-dask export --token-hashes hashes.json > tenants.yaml",
)
FilesOption = Annotated[
    list[Path],
    typer.Option("--file", "-f", help="A YAML file, or a directory of them. Can be repeated."),
]
PruneOption = Annotated[
    bool,
    typer.Option(
        "--prune",
        help="Delete the tenants, quotas, users, identity providers, roles, datasets, views and "
        "endpoints that are in no file. Uploaded datasets are deleted only with their tenant.",
    ),
]
TenantsOption = Annotated[
    list[str] | None,
    typer.Option("--tenant", help="Ignore all tenants except this one. Can be repeated."),
]


def apply(
    files: FilesOption,
    prune: PruneOption = False,
    tenants: TenantsOption = None,
    expect: Annotated[
        str | None,
        typer.Option(help="Fail unless the cluster still has this version, which `diff` prints."),
    ] = None,
    token_hashes: Annotated[
        Path | None,
        typer.Option(help="File from `export --token-hashes`. Re-created users keep their tokens."),
    ] = None,
    keep_old: Annotated[
        str, typer.Option(help="How long a replaced token stays valid, such as 30m, 24h or 7d.")
    ] = "0s",
    check: CheckOption = True,
    publish: Annotated[bool, typer.Option(help="Publish new and changed datasets.")] = True,
    wait: Annotated[bool, typer.Option(help="Wait until the publishes succeed or fail.")] = True,
    timeout: TimeoutOption = PUBLISH_SECONDS,
    yes: YesOption = False,
    config: ConfigOption = None,
) -> None:
    """Create and change tenants, users, roles, datasets, views and endpoints to match YAML files.

    All files are validated before anything is changed. A setting that a file omits is reset to its
    default, and an omitted grant is revoked. Undeclared objects and quotas are kept, unless you
    pass --prune. Deleting an object requires confirmation. So does removing a grant's row policy,
    column list or mask, or a role's endpoints_only.
    """
    policy = Policy(
        prune=prune,
        tenants=frozenset(tenants or ()),
        now_ms=time.time_ns() // 1_000_000,
        keep_old_ms=1000 * parse_duration("--keep-old", keep_old),
    )
    saved_users = _read_token_hashes(token_hashes) if token_hashes else ()
    with connection.cluster_store(config) as store:
        plan = _checked_plan(read_view(store), files, policy, check, saved_users)
        if expect is not None and expect != plan.version:
            raise ConcurrentChange(
                "The configuration has changed since `accel-dask diff` ran: its version is "
                f"{plan.version}, not {expect}. The files were not applied. Run `accel-dask diff` "
                "again and review the differences."
            )
        _show(plan)
        if deleted := [one for one in plan.differences if one.after is None]:
            confirm(f"Delete {_count_by_kind(deleted)}?", yes)
        if lifted := [text for one in plan.differences for text in one.lifted_restrictions]:
            confirm(f"Remove {listed(lifted)}? Users will see more data.", yes)
        apply_plan(store, plan)
        console.print(f"Applied: {_summary(plan)}." if plan.differences else "No changes.")
        _deliver_tokens(plan, is_local=connection.is_local(config))
        view = read_view(store)
        for difference in plan.differences:
            if isinstance(difference.after, Tenant):
                warn_if_over_budget(view, difference.after.tenant)
            elif isinstance(difference.after, Dataset):
                warn_about_checks(view, difference.after)
        if publish and (stale := _to_publish(view, plan, wait=wait)):
            publish_all(store, stale, wait=wait, timeout=timeout)


def diff(
    files: FilesOption,
    prune: PruneOption = False,
    tenants: TenantsOption = None,
    check: CheckOption = True,
    config: ConfigOption = None,
) -> None:
    """Validate YAML files and show what `accel-dask apply` would change.

    The exit code is 0 if nothing would change, 1 if something would change, and 2 after an error.
    Secrets are never shown.
    """
    policy = Policy(
        prune=prune, tenants=frozenset(tenants or ()), now_ms=time.time_ns() // 1_000_000
    )
    try:
        with connection.cluster_store(config) as store:
            plan = _checked_plan(read_view(store), files, policy, check)
        _show(plan)
    except AccelError as error:
        errors.print(Text.assemble(("error", "red"), f" {error}"))
        raise typer.Exit(FAILED) from error
    # An uncaught error would exit with code 1, which a CI job would read as "there are
    # differences".
    except Exception as error:
        errors.print(without_signatures(traceback.format_exc()))
        raise typer.Exit(FAILED) from error
    console.print(f"Would be applied: {_summary(plan)}." if plan.differences else "No changes.")
    console.print(f"Cluster version: {plan.version}")
    if plan.differences:
        raise typer.Exit(DIFFERENT)


def export(
    tenants: TenantsOption = None,
    token_hashes: Annotated[
        Path | None,
        typer.Option(
            help="Also write the hashes of the users' tokens to this file, for `apply "
            "--token-hashes`. Keep the file secret."
        ),
    ] = None,
    config: ConfigOption = None,
) -> None:
    """Print the tenants and everything declared in them as a YAML file for `accel-dask apply`.

    The file omits secrets and default values.
    """
    with connection.cluster_store(config) as store:
        view = read_view(store)
    from accel_dask.cli.apply.writing import export_yaml

    for tenant in tenants or ():
        require_tenant(view, tenant)
    policy = Policy(tenants=frozenset(tenants or ()))
    records = declared_records(view, policy)
    if uploaded := [str(one.dataset_id) for one in uploaded_datasets(view, policy)]:
        errors.print(
            f"warning: Uploaded datasets are not exported: {listed(uploaded)}. To copy one to "
            "another cluster, upload it there.",
            style="yellow",
        )
    if token_hashes is not None:
        _write_token_hashes(token_hashes, [one for one in records if isinstance(one, User)])
    text = export_yaml(records, lambda warning: errors.print(f"warning: {warning}", style="yellow"))
    typer.echo(text, nl=False)


def check_files(files: Sequence[Path]) -> None:
    """Raise `InvalidFiles` if `files` could not be applied to an empty cluster.

    Neither a cluster nor the sources are contacted.
    """
    _checked_plan(ClusterView(0, {}), files, Policy(), check_sources=False)


def _checked_plan(
    view: ClusterView,
    files: Sequence[Path],
    policy: Policy,
    check_sources: bool,
    saved_users: Sequence[User] = (),
) -> Plan:
    """Read `files`, and return the changes needed to apply them.

    Raises:
        InvalidFiles: If the files or the changes are invalid. The message lists all errors.
        ConfigError: If a selected tenant is neither in the files nor in the cluster.
    """
    from accel_dask.cli.apply.reading import Reader

    reader = Reader(saved_users, policy.tenants)
    plan = plan_changes(view, reader.read(files), policy)
    for record, (field, error) in plan_errors(view, plan):
        reader.report_field(record, field, error)
    if check_sources:
        _check_sources(reader, plan)
    if found := sorted(set(reader.errors)):
        lines = "".join(f"\n{error}" for error in found)
        raise InvalidFiles(f"Found {counted(len(found), 'error')}. Nothing was changed.{lines}")
    for name in sorted(policy.tenants - {tenant.tenant for tenant in plan.configuration.tenants}):
        require_tenant(view, name)
    return plan


def _check_sources(reader: Reader, plan: Plan) -> None:
    """Connect to the source of each changed dataset, and check that the settings match it.

    Skip a dataset if it already has an error, or if the change does not involve its source.
    """
    from accel_dask.cli.apply.writing import changed_keys

    invalid = {error.place.keys[:4] for error in reader.errors}
    for difference in plan.differences:
        dataset = difference.after
        if not isinstance(dataset, Dataset):
            continue
        keys = changed_keys(difference)
        is_affected = any(
            k.startswith(("source.", "rollups.")) or depends_on_source(k) for k in keys
        )
        if is_affected and ("tenants", dataset.tenant, "datasets", dataset.name) not in invalid:
            try:
                describe_dataset(dataset, None)
            except (NotAcceleratable, SchemaUnsupported) as error:
                reader.report_field(dataset, (), error)
            except (ConfigError, LoadError) as error:
                advice = "If only the cluster can read the source, add --no-check."
                reader.report_field(dataset, ("source",), f"{error} {advice}")


def _show(plan: Plan) -> None:
    from accel_dask.cli.apply.writing import describe, label

    for difference in plan.differences:
        for line in describe(difference):
            console.print(line, style=_STYLES.get(line[0]))
    quotas = [f"quota of tenant {tenant}" for tenant in plan.undeclared_quotas]
    if names := [*map(label, plan.undeclared), *quotas]:
        console.print(f"Not in any file, and deleted only with --prune: {listed(names)}")


def _summary(plan: Plan) -> str:
    created = sum(one.before is None for one in plan.differences)
    deleted = sum(one.after is None for one in plan.differences)
    changed = len(plan.differences) - created - deleted
    return f"{created} created, {changed} changed, {deleted} deleted"


def _count_by_kind(differences: Sequence[Difference]) -> str:
    kinds = Counter(difference.record.KIND for difference in differences)
    return ", ".join(counted(count, kind) for kind, count in sorted(kinds.items()))


def _deliver_tokens(plan: Plan, *, is_local: bool) -> None:
    """Save new tokens if the cluster is local.

    Tokens are never printed, because CI systems store the output of commands.
    """
    records = (one.record for one in plan.differences if one.changes_token)
    changes = {record.name for record in records if isinstance(record, User)}
    changed = [user for user in plan.configuration.users if user.record.name in changes]
    if is_local:
        if changes:
            forget_tokens(list(changes))
        for user in changed:
            if user.token:
                save_token(user.record.name, user.token, user.record.tenant)
    elif names := [u.record.name for u in changed if u.token and not u.is_token_managed]:
        console.print(
            f"These new users cannot log in yet: {listed(names)}. Set their token_env or "
            f"token_file, or issue a token with: accel-dask user rotate-token {names[0]}"
        )


def _to_publish(view: ClusterView, plan: Plan, *, wait: bool) -> list[Dataset]:
    """Return the declared datasets that have not yet been published with their current settings.

    This can include datasets that `plan` does not change. If a publish failed or was skipped,
    running `apply` again therefore retries it.
    """
    from accel_dask.cli.apply.writing import changed_keys
    from accel_dask.scheduler_plugin.epochs.opening import declaration_digest

    changed = {
        difference.record.path
        for difference in plan.differences
        for key in changed_keys(difference)
        if not is_immediate(key)
    }
    stale = []
    for declared in plan.configuration.datasets:
        name = declared.dataset_id
        serving, dataset = view.serving_epoch(name), view.dataset(name)
        if dataset is None:
            continue
        is_served = serving is not None and serving.declaration == declaration_digest(dataset)
        is_running = view.publish_request(name) is not None or view.open_epoch(name) is not None
        if dataset.path in changed or (not is_served and (wait or not is_running)):
            stale.append(dataset)
    return stale


def _read_token_hashes(file: Path) -> tuple[User, ...]:
    try:
        return decode(read_file_bytes(str(file), "the token hashes"), tuple[User, ...])
    except MalformedData as error:
        raise ConfigError(
            f"{file} is not a valid file of token hashes. Use a file written by `accel-dask "
            "export --token-hashes`."
        ) from error


def _write_token_hashes(file: Path, users: Sequence[User]) -> None:
    try:
        descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        with os.fdopen(descriptor, "wb") as stream:
            os.fchmod(descriptor, 0o600)  # The file may have existed with other permissions.
            stream.write(encode(users) + b"\n")
    except OSError as error:
        raise ConfigError(f"Cannot write the token hashes: {error}") from error
