"""With `[log] format = "json"`, every line of a process's log is a JSON object."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from typing import Any

import pytest

from accel_dask.config import LogSettings, load_settings
from accel_dask.errors import ConfigError
from accel_dask.system.logs import log_environment

SCRIPT = """
import logging, threading, warnings
from accel_dask.config import LogSettings
from accel_dask.system.logs import configure_logging, logging_query

dask = logging.getLogger("distributed")  # As Dask configures it on import.
dask.addHandler(logging.StreamHandler())
dask.propagate = False
configure_logging(LogSettings(format="json", level="debug"), "gateway")
log, link = logging.getLogger("accel_dask.any"), "https://lake/a?X-Amz-Signature=" + "9f8e" * 2
logging.getLogger("distributed.core").info("from Dask")
logging.getLogger("urllib3").debug("a library's request")
with logging_query(("q1", "acme")):
    log.debug("two\\nlines %s", link)
log.info("after", extra={"tenant": "shop"})
warnings.warn("a warning")
thread = threading.Thread(target=int, args=("in a thread",))
thread.start()
thread.join()
raise OSError(link)
"""


def logged(script: str, **environment: str) -> list[dict[str, Any]]:
    done = subprocess.run(
        [sys.executable, "-c", script],
        env=os.environ | environment, capture_output=True, text=True, check=False,
    )  # fmt: skip
    return [json.loads(line) for line in done.stderr.splitlines()]


def test_all_sources_write_json_without_signatures() -> None:
    lines = logged(SCRIPT)
    dask, query, after, warning, thread, fatal = lines
    assert {line["role"] for line in lines} == {"gateway"}
    assert (dask["logger"], dask["message"]) == ("distributed.core", "from Dask")
    assert (query["query_id"], query["tenant"], query["level"]) == ("q1", "acme", "DEBUG")
    assert (after.get("query_id"), after["tenant"]) == (None, "shop")
    assert "a warning" in warning["message"]
    assert "in a thread" in thread["exception"]
    assert "https://lake/a" in fatal["exception"]
    assert "9f8e9f8e" not in str(lines)


def test_dask_writes_json_before_any_preload() -> None:
    script = "import distributed, logging; logging.getLogger('distributed.worker').info('early')"
    lines = logged(script, **log_environment(LogSettings(format="json")))
    assert (lines[-1]["message"], lines[-1]["role"]) == ("early", "dask")


@pytest.mark.parametrize("name", ["ACCEL_LOG_FORMAT", "ACCEL_LOG_LEVEL"])
def test_invalid_settings_are_rejected(name: str) -> None:
    with pytest.raises(ConfigError):
        load_settings(environ={name: "xml"})
