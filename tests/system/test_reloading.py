"""Reloading of certificates and tokens, and the reports about them."""

from __future__ import annotations

import subprocess
import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from authorities import Authority, write_pem
from memory_store import MemoryStore

from accel_dask.errors import ConfigError
from accel_dask.metastore.certificate_reports import CertificateReporter
from accel_dask.metastore.records import read_view
from accel_dask.scheduler_plugin.status.health import problems
from accel_dask.system import reloading
from accel_dask.system.certificate_expiry import CertificateCollector, Validity
from accel_dask.system.reloading import WatchedToken
from accel_dask.wire.tls import ExecutorTls, watch_executor_tls

AUTHORITY = Authority()
DAY = 86400


@pytest.fixture(autouse=True)
def _only_the_test_checks_files(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hide this test's files from the polling thread, and other tests' files from the reports."""
    own: list[reloading.WatchedFiles] = []
    monkeypatch.setattr(reloading, "_watch", own.append)
    for module in ("system.certificate_expiry", "metastore.certificate_reports"):
        monkeypatch.setattr(f"accel_dask.{module}.watched_files", lambda: own)


def test_token_that_is_still_being_written_is_not_used(tmp_path: Path) -> None:
    file = tmp_path / "token"
    file.write_text("old\n")
    token = WatchedToken("web.token_file", str(file))
    for written in ("n", "new\n"):
        file.write_text(written)
        token.check()
        assert token() == "old"
    token.check()
    assert token() == "new"


@pytest.mark.parametrize("content", [None, b"", b" \n", b"\xff"])
def test_invalid_token_file_never_turns_the_check_off(
    tmp_path: Path, content: bytes | None, caplog: pytest.LogCaptureFixture
) -> None:
    file = tmp_path / "token"
    file.write_text("old")
    token = WatchedToken("web.token_file", str(file))
    file.unlink()
    if content is not None:
        file.write_bytes(content)
    for _ in range(4):
        token.check()
    assert token() == "old"
    assert "web.token_file" in token.failure
    assert [one.levelname for one in caplog.records if "web.token" in one.message] == ["ERROR"]
    with pytest.raises(ConfigError):
        WatchedToken("web.token_file", str(file))
    file.write_text("old")
    token.check()
    assert not token.failure


def test_secret_that_kubernetes_swaps_is_reloaded(tmp_path: Path) -> None:
    old, new, applied = AUTHORITY.issue(), AUTHORITY.issue(), []
    write_pem(tmp_path / "1", old)
    write_pem(tmp_path / "2", new)
    (tmp_path / "..data").symlink_to("1")
    watched = watch_executor_tls(write_pem(tmp_path / "..data", old), applied.append)
    (tmp_path / "..data_tmp").symlink_to("2")
    (tmp_path / "..data_tmp").rename(tmp_path / "..data")
    for _ in range(3):
        watched.check()
    assert [tls.pem for tls in applied] == [old, new]


def test_status_and_metrics_describe_the_certificate_in_use(tmp_path: Path) -> None:
    old, new = AUTHORITY.issue(days=10), AUTHORITY.issue(days=300)
    applied: list[ExecutorTls] = []
    watched = watch_executor_tls(write_pem(tmp_path, old), applied.append)

    def metrics() -> tuple[float, float]:
        expiry, failed = CertificateCollector().collect()
        return min(sample.value for sample in expiry.samples), failed.samples[0].value

    with closing(MemoryStore()) as store:
        reporter = CertificateReporter(store, "host h1")

        def codes() -> list[str]:
            watched.check(is_forced=True)
            reporter.report()
            return [one.code for one in problems(read_view(store), 0) if one.subject == "host h1"]

        assert codes() == ["CERTIFICATE_EXPIRING"]
        old_expiry, _ = metrics()
        write_pem(tmp_path, replace(new, key=old.key))
        assert codes() == ["CERTIFICATE_EXPIRING", "RELOAD_FAILED"]
        assert metrics() == (old_expiry, 1)
        assert [tls.pem for tls in applied] == [old]
        write_pem(tmp_path, new)
        assert codes() == []
        assert (round((metrics()[0] - old_expiry) / DAY), metrics()[1]) == (290, 0)
        revision = store.read().revision
        assert codes() == []
        assert store.read().revision == revision, "nothing is written while all is well"


@pytest.mark.parametrize(
    ("lifetime", "left", "is_soon"),
    [(365, 31, False), (365, 29, True), (365, -1, True), (1, 1 / 3, False), (1, 0.1, True)],
)
def test_warning_period_is_shorter_for_short_lived_certificates(
    lifetime: int, left: float, is_soon: bool
) -> None:
    assert Validity(0, lifetime * DAY).ends_soon((lifetime - left) * DAY) is is_soon


@pytest.mark.parametrize(("poll_seconds", "signals"), [(0.01, False), (3600, True)])
def test_process_reloads_on_a_change_or_on_sighup(
    tmp_path: Path, poll_seconds: float, signals: bool
) -> None:
    code = f"""
import pathlib, signal, time
from accel_dask.system import reloading
reloading.POLL_SECONDS = {poll_seconds}
reloading.reload_on_sighup()
file = pathlib.Path({str(tmp_path / "token")!r})
file.write_text("old")
token = reloading.WatchedToken("web.token_file", str(file))
file.write_text("new")
if {signals}:
    signal.raise_signal(signal.SIGHUP)
while token() != "new":
    time.sleep(0.01)
"""
    subprocess.run([sys.executable, "-c", code], check=True, timeout=60)
