"""Signed URLs grant access to their objects, so they must not appear in logs, errors or status."""

from __future__ import annotations

import io
import logging
from collections.abc import Iterator
from datetime import timedelta
from urllib.parse import parse_qs, urlsplit

import obstore
import pytest
import urllib3
from free_ports import free_port
from obstore.store import AzureStore, S3Store

from accel_dask.errors import SourceUnavailable
from accel_dask.system.logs import RepeatedErrorFilter, redact_logs


@pytest.fixture
def written() -> Iterator[io.StringIO]:
    """Capture the output of all loggers, with a formatter that does no redaction itself."""
    text, before = io.StringIO(), logging.getLogRecordFactory()
    handler = logging.StreamHandler(text)
    logging.getLogger().addHandler(handler)
    redact_logs()
    yield text
    logging.setLogRecordFactory(before)
    logging.getLogger().removeHandler(handler)


def links(port: int) -> dict[str, str]:
    at, hour = f"http://127.0.0.1:{port}", timedelta(hours=1)
    http = {"allow_http": True}
    s3 = S3Store("lake", endpoint=at, access_key_id="a", secret_access_key="b", client_options=http)
    azure = AzureStore(
        "lake", endpoint=at, account_name="a", account_key="c2VjcmV0", client_options=http
    )
    return {
        "Signature": obstore.sign(s3, "GET", "a b.parquet", hour),
        "sig": obstore.sign(azure, "GET", "a.parquet", hour),
        "X-Goog-Signature": f"{at}/lake/a.parquet?X-Goog-Credential=me&X-Goog-Signature=9f8e7d6c5b",
    }


@pytest.mark.parametrize("kind", ["Signature", "sig", "X-Goog-Signature"])
def test_signatures_are_removed_from_logs_and_errors(written: io.StringIO, kind: str) -> None:
    link = links(free_port())[kind]
    query = urlsplit(link).query
    assert kind in query
    with urllib3.PoolManager(retries=urllib3.Retry(1)) as pool:
        try:
            pool.request("GET", link)
        except urllib3.exceptions.HTTPError as error:
            logging.getLogger("any").exception("no answer")
            told = SourceUnavailable(f"{link} does not answer")
            told.__cause__ = error
    text = f"{written.getvalue()} {told} {told.for_logs()} {told!r}"
    assert "Retrying" in text, "the library tells of the link"
    assert "Traceback" in text
    assert "a.parquet" in text or "a%20b.parquet" in text, "the rest is there"
    for name, values in parse_qs(query).items():
        assert f"?{name}=" not in text
        assert f"&{name}=" not in text
        assert values[0] not in text or len(values[0]) < 9


def test_identical_error_is_logged_once_in_ten_minutes(caplog: pytest.LogCaptureFixture) -> None:
    logger, now = logging.getLogger(f"{__name__}.repeated"), [0.0]
    logger.filters = [RepeatedErrorFilter(lambda: now[0])]
    for now[0] in 0, 1, 599, 600, 601:
        logger.warning("warning")
        for key in "ab":
            logger.error("failed", exc_info=KeyError(key))
    assert caplog.messages.count("warning") == 5
    errors = [one.exc_info[1].args[0] for one in caplog.records if one.exc_info]
    assert errors == [*"abab"]
