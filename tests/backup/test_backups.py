"""Backups and restores on in-memory metastores."""

from __future__ import annotations

import hashlib
import io
import json
import os
import shutil
import time
import zipfile
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from memory_store import MemoryStore
from typer.testing import CliRunner, Result

from accel_dask import admin
from accel_dask.backup.archive import Archive, is_backed_up
from accel_dask.backup.create import write_backup
from accel_dask.backup.restore import RestoreOptions, RestorePlan, plan_restore, restore
from accel_dask.cli import connection
from accel_dask.cli.main import app
from accel_dask.client.connection_file import Current
from accel_dask.config import GatewaySettings
from accel_dask.errors import (
    BackupInvalid,
    ConcurrentChange,
    ConfigError,
    RestoreUnfinished,
    StoreUnavailable,
)
from accel_dask.local.current import require_current, write_current
from accel_dask.metastore.base import MAX_TRANSACTION_OPS, Transaction
from accel_dask.metastore.blobs import get_blob, put_blob
from accel_dask.metastore.keys import AUDIT_EVENTS
from accel_dask.metastore.records import ensure_meta, put_record, read_view
from accel_dask.model.access.providers import IdentityProvider
from accel_dask.model.access.roles import Role
from accel_dask.model.datasets.dataset import PublishRequest
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.datasets.uploads import UploadId, parquet_path
from accel_dask.model.ids import DatasetId, EpochNumber, TenantId
from accel_dask.model.member import Leader
from accel_dask.model.tenant import User, hash_token, user_path
from accel_dask.query_log.files import partition_of
from accel_dask.scheduler_plugin.epochs.opening import next_number
from accel_dask.scheduler_plugin.status.health import problems
from accel_dask.system.process_start import start_ticks
from flightsql_gateway.uploads.files import UploadFiles
from flightsql_gateway.uploads.rules import cluster_of, declaration

ACME = TenantId("acme")
FRAME, ORDERS = DatasetId(ACME, "frame"), DatasetId(ACME, "orders")


class Original:
    """A cluster with a tenant, users, a provider, two epochs and an uploaded dataset."""

    def __init__(self, store: MemoryStore, root: Path) -> None:
        self.store, self.root = store, root
        ensure_meta(store)
        admin.create_tenant(store, ACME)
        self.old_token = admin.create_user(store, "ann", ACME, roles=["admin"])
        self.token = admin.rotate_token(store, "ann", keep_old_seconds=3600)
        provider = IdentityProvider(tenant=ACME, name="sso", issuer="https://id", audience="a")
        put_record(store, provider)
        put_record(store, epoch(6, EpochState.RETAINED, served_from=2, served_until=4))
        put_record(store, epoch(7, EpochState.READY, served_from=4))
        put_record(store, Leader(master="m", address="", elected_at_ns=0), store.lease(60).lease_id)
        self.file = self.upload(b"first")

    def upload(self, content: bytes) -> Path:
        """Replace the uploaded dataset, remove its earlier files, and return the new file."""
        view = read_view(self.store)
        upload = UploadId(cluster_of(view), FRAME, 1, os.urandom(16).hex())
        shutil.rmtree(self.root, ignore_errors=True)
        file = self.root / str(upload) / "000000.parquet"
        file.parent.mkdir(parents=True)
        file.write_bytes(content)
        put_record(self.store, declaration(view, str(self.root), upload, ["x"]))
        return file

    def backup(self, **options: Any) -> bytes:
        output = io.BytesIO()
        write_backup(self.store, output, **options)
        return output.getvalue()


def epoch(number: int, state: EpochState, **fields: Any) -> Epoch:
    return Epoch(
        tenant=ACME, dataset=ORDERS.name, number=EpochNumber(number), snapshot_id=None, sequence=0,
        state=state, replicas=1, **fields,
    )  # fmt: skip


@pytest.fixture
def original(tmp_path: Path) -> Iterator[Original]:
    with MemoryStore() as store:
        yield Original(store, tmp_path / "uploads")


@pytest.fixture
def target() -> Iterator[MemoryStore]:
    with MemoryStore() as store:
        yield store


def restored(store: MemoryStore, backup: bytes, **options: Any) -> RestorePlan:
    archive = Archive(io.BytesIO(backup), "backup")
    plan = plan_restore(store, archive, RestoreOptions(**options))
    restore(store, archive, plan)
    return plan


def unchanged_values(store: MemoryStore) -> dict[str, bytes]:
    """Return the values that a restore must reproduce exactly."""
    changed = (AUDIT_EVENTS, "record/meta", "record/epoch/")
    items = filter(is_backed_up, store.read().items)
    return {item.key: item.value for item in items if not item.key.startswith(changed)}


@pytest.mark.parametrize("has_identity", [False, True])
def test_restore_reproduces_records_blobs_and_uploads(
    original: Original, target: MemoryStore, has_identity: bool
) -> None:
    blob = os.urandom(2_000_000)
    digest = put_blob(original.store, blob)
    backup, modified_ns = original.backup(), original.file.stat().st_mtime_ns
    shutil.rmtree(original.root)
    if has_identity:
        ensure_meta(target)
        put_record(target, Leader(master="n", address="", elected_at_ns=0))
    restored(target, backup)
    assert unchanged_values(target) == unchanged_values(original.store)
    assert get_blob(target, digest) == blob
    assert (original.file.read_bytes(), original.file.stat().st_mtime_ns) == (b"first", modified_ns)
    before, after = read_view(original.store), read_view(target)
    assert before.meta is not None
    assert after.meta is not None
    assert (after.meta.cluster_id, after.meta.shard_key) == (
        before.meta.cluster_id,
        before.meta.shard_key,
    )
    assert after.meta.ticket_key != before.meta.ticket_key
    assert after.leader is None
    assert b"finish the restore" in target.read(AUDIT_EVENTS).items[-1].value


def test_revisions_in_records_keep_their_order_and_precede_new_ones(
    original: Original, target: MemoryStore
) -> None:
    restored(target, original.backup())
    original.store = target
    restored(target, original.backup(), may_replace=True)
    old, new = read_view(target).epochs_of(ORDERS)
    assert old.served_from < old.served_until == new.served_from < 0
    assert new.served_until == 0


def test_repeated_restores_reuse_no_epoch_number_and_no_log_partition(
    original: Original, monkeypatch: pytest.MonkeyPatch
) -> None:
    backup, start, seen = original.backup(), time.time(), []
    for hours in range(2):
        monkeypatch.setattr(time, "time_ns", lambda h=hours: int((start + h * 3600) * 1e9))
        with MemoryStore() as store:
            restored(store, backup)
            view = read_view(store)
        seen.append((next_number(view, ORDERS), partition_of(view, ACME)))
    assert seen[0][0] > 10**9
    assert seen[1][0] >= seen[0][0] + 3600
    assert seen[0][1] != seen[1][1]


def test_cluster_with_tenants_is_replaced_only_on_request(original: Original) -> None:
    backup, store, expected = original.backup(), original.store, unchanged_values(original.store)
    admin.create_tenant(store, "later")
    put_record(store, epoch(10**11, EpochState.FAILED))
    before = store.read()
    with pytest.raises(ConfigError, match="--replace"):
        restored(store, backup)
    assert store.read() == before
    restored(store, backup, may_replace=True)
    assert unchanged_values(store) == expected
    assert next_number(read_view(store), ORDERS) > 10**11


def test_tenant_that_is_created_after_the_plan_is_not_lost(
    original: Original, target: MemoryStore
) -> None:
    archive = Archive(io.BytesIO(original.backup()), "backup")
    plan = plan_restore(target, archive, RestoreOptions())
    admin.create_tenant(target, "later")
    before = target.read()
    with pytest.raises(ConcurrentChange):
        restore(target, archive, plan)
    assert target.read() == before


@pytest.mark.parametrize("commits", range(1, 5))
def test_interrupted_restore_blocks_the_cluster_until_it_is_repeated(
    original: Original, monkeypatch: pytest.MonkeyPatch, commits: int
) -> None:
    store = original.store
    for number in range(MAX_TRANSACTION_OPS):
        put_record(store, Role(tenant=ACME, name=f"role_{number}"))
    backup, expected, cached = original.backup(), unchanged_values(store), read_view(store)
    commit, allowed = store.commit, iter(range(commits))

    def failing(transaction: Transaction) -> int:
        if next(allowed, None) is None:
            raise StoreUnavailable("The power has failed.")
        return commit(transaction)

    monkeypatch.setattr(store, "commit", failing)
    with pytest.raises(StoreUnavailable):
        restored(store, backup, may_replace=True)
    monkeypatch.undo()
    view = read_view(store)
    assert [problem.code for problem in problems(view, 0)] == ["RESTORE_UNFINISHED"]
    with pytest.raises(RestoreUnfinished):
        admin.create_user(store, "bob", ACME, roles=["admin"])
    with pytest.raises(RestoreUnfinished):
        original.backup()
    UploadFiles(GatewaySettings(upload_dir=str(original.root))).sweep(view, lambda: view)
    assert original.file.exists()
    restored(store, backup)
    assert unchanged_values(store) == expected
    assert partition_of(read_view(store), ACME) != partition_of(cached, ACME)


def test_upload_that_is_replaced_during_the_backup_is_copied_again(
    original: Original, target: MemoryStore
) -> None:
    files = []

    def replace_once(step: str) -> None:
        if str(FRAME) in step and not files:
            files.append(original.upload(b"second"))

    backup = original.backup(report=replace_once)
    shutil.rmtree(original.root)
    restored(target, backup)
    assert unchanged_values(target) == unchanged_values(original.store)
    assert list(original.root.rglob("*.parquet")) == files
    assert files[0].read_bytes() == b"second"


def test_missing_upload_fails_the_backup_unless_uploads_are_omitted(original: Original) -> None:
    original.file.unlink()
    with pytest.raises(ConfigError, match=str(FRAME)):
        original.backup()
    assert Archive(io.BytesIO(original.backup(has_uploads=False)), "backup").contents.files == ()


def rewritten(backup: bytes, edit: Callable[[dict[str, bytes]], object], *, signs: bool) -> bytes:
    """Return `backup` with edited members. With `signs`, also update the manifest's digests."""
    with zipfile.ZipFile(io.BytesIO(backup)) as archive:
        members = {name: archive.read(name) for name in archive.namelist()}
    edit(members)
    if signs:
        manifest = json.loads(members.pop("manifest.json"))
        manifest["sha256"] = {n: hashlib.sha256(data).hexdigest() for n, data in members.items()}
        members["manifest.json"] = json.dumps(manifest).encode()
    output = io.BytesIO()
    with zipfile.ZipFile(output, "w") as archive:
        for name, data in members.items():
            archive.writestr(name, data)
    return output.getvalue()


def substitution(old: str, new: str) -> Callable[[dict[str, bytes]], None]:
    def edit(members: dict[str, bytes]) -> None:
        assert any(old.encode() in data for data in members.values())
        for name in list(members):
            members[name.replace(old, new)] = members.pop(name).replace(old.encode(), new.encode())

    return edit


@pytest.mark.parametrize(
    ("edit", "signs"),
    [
        (substitution("first", "other"), False),
        (substitution("record/user/ann", "record/user/bob"), False),
        (substitution('"archive_version":1', '"archive_version":2'), False),
        (lambda members: members.update(extra=b""), False),
        (lambda members: members.pop("manifest.json"), False),
        (substitution("000000.parquet", "../../../../../000000.parquet"), True),
        (substitution("record/user/ann", "heat/ann"), True),
        (substitution("record/meta", "record/other"), True),
    ],
)
def test_altered_backup_is_rejected(original: Original, edit: Any, signs: bool) -> None:
    backup = original.backup()
    Archive(io.BytesIO(rewritten(backup, len, signs=signs)), "backup")
    with pytest.raises(BackupInvalid):
        Archive(io.BytesIO(rewritten(backup, edit, signs=signs)), "backup")


def test_damage_at_any_offset_is_rejected_or_harmless(original: Original) -> None:
    backup = original.backup()
    expected = Archive(io.BytesIO(backup), "backup").contents
    for at in range(len(backup)):
        with pytest.raises(BackupInvalid):
            Archive(io.BytesIO(backup[:at]), "backup")
        damaged = backup[:at] + bytes([backup[at] ^ 1 << at % 8]) + backup[at + 1 :]
        try:
            archive = Archive(io.BytesIO(damaged), "backup")
        except BackupInvalid:
            continue
        assert (archive.contents, archive.read_upload(expected.files[0])) == (expected, b"first")


Command = Callable[..., Result]


@pytest.fixture
def command(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Command:
    def run(store: MemoryStore, *arguments: object, stdin: bytes = b"") -> Result:
        (tmp_path / "accel.toml").touch()
        monkeypatch.setattr(connection, "cluster_store", lambda _: nullcontext(store))
        words = [*map(str, arguments), f"--config={tmp_path}/accel.toml"]
        return CliRunner().invoke(app, words, input=stdin)

    return run


def test_file_is_private_and_survives_a_failed_backup(
    original: Original, target: MemoryStore, command: Command, tmp_path: Path
) -> None:
    (directory := tmp_path / "backups").mkdir()
    file = directory / "accel.zip"
    assert command(original.store, "backup", file).exit_code == 0
    assert file.stat().st_mode & 0o777 == 0o600
    content = file.read_bytes()
    ensure_meta(target)
    assert isinstance(command(target, "backup", file).exception, ConfigError)
    assert (list(directory.iterdir()), file.read_bytes()) == ([file], content)


def test_dry_run_lists_the_credentials_that_were_revoked_since(
    original: Original, command: Command
) -> None:
    admin.create_user(original.store, "bob", ACME, roles=["reader"])
    backup = command(original.store, "backup", "-").stdout_bytes
    admin.delete_user(original.store, "bob")
    before = original.store.read()
    lines = command(original.store, "restore", "-", "--dry-run", stdin=backup).stdout.splitlines()
    listed = [line for line in lines if line.startswith("  tenant acme")]
    assert [sum(name in line for line in listed) for name in ("ann", "bob", "sso")] == [2, 1, 1]
    assert ["bob" in line for line in listed] == ["not accept" in line for line in listed]
    assert original.store.read() == before


def test_revoked_credentials_are_never_stored(
    original: Original, target: MemoryStore, command: Command
) -> None:
    done = command(target, "restore", "-", "--revoke-credentials", stdin=original.backup())
    header, (name, tenant, token) = (line.split(",") for line in done.stdout.splitlines())
    assert (header, name, tenant) == (["user", "tenant", "token"], "ann", ACME)
    view = read_view(target)
    user = view.find(User, user_path("ann"))
    assert user is not None
    assert list(user.token_verifiers(0)) == [hash_token(token)]
    assert user.roles == ("admin",)
    assert not view.of(IdentityProvider)
    history = target.watch("record/", 1)
    while batch := history.next(0):
        for revoked in (hash_token(original.token), hash_token(original.old_token), "https://id"):
            assert revoked not in repr(batch)


def test_local_cluster_gets_its_saved_logins_back(
    original: Original,
    target: MemoryStore,
    command: Command,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("ACCEL_HOME", str(tmp_path))
    valid = {"acme": admin.create_user(original.store, "acme", ACME, roles=["admin"])}
    valid["aaron"] = admin.create_user(original.store, "aaron", ACME, roles=["reader"])
    current = Current(
        pid=os.getpid(), start_ticks=start_ticks(os.getpid()) or 0, directory=str(tmp_path),
        config_file=str(tmp_path / "accel.toml"), gateways=(), dashboard="", scheduler="",
        tokens={**valid, "ann": "outdated"},
    )  # fmt: skip
    write_current(current)
    backup = command(original.store, "backup", "-").stdout_bytes
    write_current(replace(current, tokens={"later": "token"}))
    assert command(target, "restore", "-", stdin=backup).exit_code == 0
    assert (require_current().tokens, require_current().default_user) == (valid, "acme")
    done = command(target, "restore", "-", "--replace", "--revoke-credentials", stdin=backup)
    printed = dict(line.split(",")[::2] for line in done.stdout.splitlines()[1:])
    assert require_current().tokens == printed != {}


def test_uploads_move_to_the_new_upload_dir_and_are_published(
    original: Original,
    target: MemoryStore,
    command: Command,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("ACCEL_GATEWAY_UPLOAD_DIR", str(tmp_path / "moved"))
    assert command(target, "restore", "-", stdin=original.backup()).exit_code == 0
    view = read_view(target)
    dataset = view.dataset(FRAME)
    assert dataset is not None
    file = Path(parquet_path(dataset), original.file.name)
    assert file.is_relative_to(tmp_path / "moved")
    assert file.read_bytes() == b"first"
    assert [request.dataset_id for request in view.records(PublishRequest)] == [FRAME]


def test_unwritable_upload_dir_changes_nothing(original: Original, target: MemoryStore) -> None:
    with pytest.raises(ConfigError, match=str(original.file)):
        restored(target, original.backup(), upload_dir=str(original.file))
    assert target.read().items == ()
