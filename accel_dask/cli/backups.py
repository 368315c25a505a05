"""The `backup` and `restore` commands."""

from __future__ import annotations

import csv
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import IO, TYPE_CHECKING, Annotated, Final, cast

import typer

from accel_dask.cli import connection
from accel_dask.cli.local_tokens import replace_tokens
from accel_dask.cli.options import ConfigOption
from accel_dask.cli.terminal import console, errors, examples
from accel_dask.errors import ConfigError
from accel_dask.local.current import require_current
from accel_dask.metastore.records import view_of
from accel_dask.model.access.providers import IdentityProvider
from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.uploads import upload_of
from accel_dask.model.tenant import Tenant, User, hash_token

if TYPE_CHECKING:
    from accel_dask.backup.archive import Archive, Contents
    from accel_dask.backup.restore import RestorePlan

_STREAM: Final = "-"
BACKUP_EXAMPLES = examples(
    "accel-dask backup accel.zip",
    "accel-dask backup --config /etc/accel-dask/accel.toml /backups/accel.zip",
    "docker compose run --rm -T admin backup - > accel.zip",
)
RESTORE_EXAMPLES = examples(
    "accel-dask restore accel.zip --dry-run",
    "accel-dask restore accel.zip",
    "accel-dask restore accel.zip --replace --revoke-credentials > tokens.csv",
    "docker compose run --rm -T admin restore - < accel.zip",
)


def backup(
    file: Annotated[str, typer.Argument(help="The ZIP file to write, or - for standard output.")],
    has_no_uploads: Annotated[
        bool, typer.Option("--no-uploads", help="Omit the files of uploaded datasets.")
    ] = False,
    config: ConfigOption = None,
) -> None:
    """Save the tenants, users, datasets and uploaded data of a running cluster in one file.

    The file contains secrets: the cluster's keys, the hashes of tokens, the options of sources and
    the rows of uploaded datasets. For a local cluster, it also contains the saved tokens. The file
    is not encrypted, and only its owner can read it. An existing file is replaced only if the
    backup succeeds.

    The loaded data is not in the file. The shard store keeps it until the next backup, for at most
    30 days.
    """
    from accel_dask.backup.create import keep_copies, write_backup

    with connection.cluster_store(config) as store:
        saved = require_current().tokens if connection.is_local(config) else {}
        with _output(file) as output, _progress() as report:
            contents = write_backup(
                store, output, has_uploads=not has_no_uploads, saved_tokens=saved, report=report
            )
        view = view_of(contents.metastore)
        keep_copies(store, view)
    is_stream = file == _STREAM
    (errors if is_stream else console).print(
        f"Saved {_summary(view, contents)} to "
        f"{'standard output' if is_stream else file}. The backup contains secrets, so keep it "
        "private."
    )


def restore(
    file: Annotated[str, typer.Argument(help="The backup to read, or - for standard input.")],
    may_replace: Annotated[
        bool, typer.Option("--replace", help="Overwrite a cluster that already has tenants.")
    ] = False,
    revokes_credentials: Annotated[
        bool,
        typer.Option(
            "--revoke-credentials",
            help="Give every user a new token, print the tokens as CSV, and omit the identity "
            "providers.",
        ),
    ] = False,
    is_dry_run: Annotated[
        bool,
        typer.Option("--dry-run", help="Validate the file and list its credentials, and stop."),
    ] = False,
    config: ConfigOption = None,
) -> None:
    """Restore a backup into a running cluster, and list the credentials that become valid again.

    The whole file is validated before anything is changed. Gateways reject all requests during the
    restore. If the command is interrupted, run it again. Hosts then load the datasets from the
    shard store, or from their sources.
    """
    from accel_dask.backup import restore as restoring
    from accel_dask.backup.archive import Archive

    settings = connection.cluster_settings(config)
    options = restoring.RestoreOptions(
        may_replace=may_replace or is_dry_run,
        revokes_credentials=revokes_credentials,
        upload_dir=settings.gateway.upload_dir,
    )
    out = errors if revokes_credentials else console  # Standard output is reserved for the tokens.
    with _input(file) as source, connection.cluster_store(config) as store:
        with _progress() as report:
            report("Validating the backup")
            archive = Archive(source, "standard input" if file == _STREAM else file)
        plan = restoring.plan_restore(store, archive, options)
        taken = _utc(archive.contents.created_ms)
        out.print(f"The backup of {taken} has {_summary(archive.view, archive.contents)}.")
        for line in _warnings(archive, plan):
            out.print(line, style="yellow")
        if is_dry_run:
            out.print("The file is valid. Nothing was changed.")
            return
        with _progress() as report:
            restoring.restore(store, archive, plan, report)
        if connection.is_local(config):
            _save_tokens(archive, plan)
        if revokes_credentials:
            rows = [(u.name, u.tenant, plan.new_tokens[u.name]) for u in archive.view.records(User)]
            csv.writer(sys.stdout, lineterminator="\n").writerows(
                [("user", "tenant", "token"), *rows]
            )
        restoring.publish_moved_uploads(store, archive, plan)
    out.print(
        f"Restored the backup. New epochs are numbered from {plan.meta.first_epoch}. Run "
        "`accel-dask status` to see which datasets are still loading."
    )


def _summary(view: ClusterView, contents: Contents) -> str:
    tenants, users, datasets = (counted(len(view.of(k)), k.KIND) for k in (Tenant, User, Dataset))
    return f"{tenants}, {users}, {datasets} and {counted(len(contents.files), 'uploaded file')}"


def _warnings(archive: Archive, plan: RestorePlan) -> Iterator[str]:
    """Yield the lines that say what the restore deletes, omits, revives or revokes."""
    view, current = archive.view, plan.current
    if tenants := len(current.of(Tenant)):
        yield f"It replaces the whole cluster, which now has {counted(tenants, 'tenant')}."
    for dataset in view.records(Dataset):
        if upload_of(dataset) and dataset.dataset_id not in plan.upload_roots:
            yield f"It has no files for the uploaded dataset {dataset.dataset_id}."
    credentials = list(_credentials(view, current, time.time_ns() // 1_000_000))
    if credentials and plan.revokes_credentials:
        yield "These credentials are revoked. Users get new tokens, and providers are omitted:"
    elif credentials:
        yield "These credentials become valid, even if they were revoked after the backup:"
    yield from (f"  {credential}" for credential in credentials)
    if credentials and not plan.revokes_credentials:
        yield "To revoke all of them, restore with --revoke-credentials."
    yield (
        "Users, roles, grants and views are as they were at the time of the backup. Repeat any "
        "later deletion or revocation."
    )
    yield "The signing key is not restored but replaced, so all existing sessions end."


def _credentials(view: ClusterView, current: ClusterView, now_ms: int) -> Iterator[str]:
    """Describe the unexpired credentials in `view`, and mark those that `current` rejects."""
    note = ", which the cluster does not accept now" if current.of(Tenant) else ""
    for user in sorted(view.records(User), key=lambda user: (user.tenant, user.name)):
        known = current.find(User, user.path)
        accepted = known.token_hashes(now_ms) if known else ()
        for sha256 in user.token_hashes(now_ms):
            old = next((old for old in user.old_tokens if old.sha256 == sha256), None)
            token = f"an old token (until {_utc(old.until_ms)})" if old else "the token"
            mark = "" if sha256 in accepted else note
            yield f"tenant {user.tenant}: {token} of user {user.name}{mark}"
    for provider in view.records(IdentityProvider):
        mark = "" if current.find(IdentityProvider, provider.path) == provider else note
        yield (
            f"tenant {provider.tenant}: the identity provider {provider.name} "
            f"({provider.issuer}){mark}"
        )


def _save_tokens(archive: Archive, plan: RestorePlan) -> None:
    """Replace the local cluster's saved logins with those that are valid after the restore."""
    now_ms, known = time.time_ns() // 1_000_000, require_current().tokens
    # The first saved login is the default one, and `tenant create` names it after the tenant.
    users = sorted(archive.view.records(User), key=lambda user: user.name != user.tenant)
    tokens = {user.name: plan.new_tokens[user.name] for user in users if plan.revokes_credentials}
    for user in users:
        for saved in (archive.contents.saved_tokens, known):
            if (token := saved.get(user.name)) and hash_token(token) in user.token_hashes(now_ms):
                tokens.setdefault(user.name, token)
    replace_tokens(tokens, {user.name: user.tenant for user in users if user.name in tokens})


def _utc(unix_ms: int) -> str:
    return f"{datetime.fromtimestamp(unix_ms // 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"


@contextmanager
def _progress() -> Iterator[Callable[[str], None]]:
    """Yield a function that shows the current step, if standard error is a terminal."""
    with errors.status("") as status:
        yield status.update


@contextmanager
def _output(file: str) -> Iterator[IO[bytes]]:
    """Yield a stream for `file`. A regular file is replaced only if the block succeeds."""
    try:
        if file == _STREAM:
            if sys.stdout.isatty():
                raise ConfigError(
                    "Cannot write a backup to a terminal. Redirect the output to a file. In a "
                    "container, pass -T to `docker compose`, and do not pass -t to `kubectl exec`."
                )
            # Without `seek`, the archive is written sequentially, which also works with `>>`.
            stream = sys.stdout.buffer
            yield cast("IO[bytes]", SimpleNamespace(write=stream.write, flush=stream.flush))
            stream.flush()
            return
        if Path(file).exists() and not Path(file).is_file():
            raise ConfigError(f"{file} is not a regular file. Give the name of a file, or -.")
        target = Path(file).resolve()
        descriptor, name = tempfile.mkstemp(dir=target.parent, prefix=f".{target.name}.")
        with ExitStack() as cleanup:
            cleanup.callback(Path(name).unlink, missing_ok=True)
            with os.fdopen(descriptor, "wb") as output:
                yield output
                output.flush()
                os.fsync(descriptor)
            Path(name).replace(target)
            directory = os.open(target.parent, os.O_RDONLY)
            cleanup.callback(os.close, directory)
            os.fsync(directory)
    except OSError as error:
        raise ConfigError(
            f"Cannot write the backup to {file}: {error.strerror}. Choose a writable location with "
            "enough free space."
        ) from error


@contextmanager
def _input(file: str) -> Iterator[IO[bytes]]:
    """Yield a seekable stream for `file`. A pipe is first copied to a private temporary file."""
    if file == _STREAM and sys.stdin.isatty():
        raise ConfigError(
            "Cannot read a backup from a terminal. Redirect the input from a file. In a container, "
            "pass -T to `docker compose`, and do not pass -t to `kubectl exec`."
        )
    with ExitStack() as stack:
        try:
            source: IO[bytes] = (
                sys.stdin.buffer if file == _STREAM else stack.enter_context(Path(file).open("rb"))
            )
            if not source.seekable():
                copy = stack.enter_context(tempfile.TemporaryFile())
                shutil.copyfileobj(source, copy)
                copy.flush()
                source = copy
        except OSError as error:
            raise ConfigError(
                f"Cannot read the backup {file}: {error.strerror}. Check the name of the file. A "
                "backup from a pipe also needs space in the directory that TMPDIR names."
            ) from error
        yield source
