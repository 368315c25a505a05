"""`accel-dask up -f` serves the declared data, with JSON logs and traces from real processes."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from otlp_receiver import Receiver

pytestmark = [pytest.mark.cluster, pytest.mark.chaos]

TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
FILE = """
tenants:
  acme:
    users: {ann: {roles: [admin]}}
    datasets:
      orders:
        source: {connector: parquet, path: orders}
"""


def test_from_nothing_to_served_data(tmp_path: Path) -> None:
    (tmp_path / "orders").mkdir()
    pq.write_table(pa.table({"city": ["Lyon", "Porto"]}), tmp_path / "orders" / "0.parquet")
    file = tmp_path / "tenants.yaml"
    file.write_text(FILE)
    environ = os.environ | {"ACCEL_HOME": str(tmp_path / "home")}
    environ |= {"ACCEL_LOG_FORMAT": "json", "ACCEL_LOG_LEVEL": "DEBUG"}

    def run(*arguments: object, code: int = 0) -> str:
        command = [sys.executable, "-m", "accel_dask.cli", *map(str, arguments)]
        done = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout

    with Receiver() as receiver:
        environ["ACCEL_TRACING_ENDPOINT"] = receiver.url
        try:
            run("up", "--detach", "--gateway-port", 0, "--dashboard-port", 0, "-f", file)
            # Without --csv, the command rewrites a statement and retries it after an error.
            comment = f"/*traceparent='00-{TRACE}-00f067aa0ba902b7-01'*/"
            assert "Porto" in run("query", "--csv", f"SELECT max(city) FROM orders {comment}")
            run("query", "--csv", "SELECT sum(city::INTEGER) FROM orders", code=1)
            assert run("apply", "-f", file) == "No changes.\n"
            file.write_text(FILE + "        row_filter: city = 'Lyon'\n")
            run("apply", "-f", file)
            assert "Lyon" in run("query", "SELECT max(city) FROM orders")
            file.write_text(run("export"))
            run("diff", "-f", file, "--prune")
            spans = receiver.trace(TRACE)
        finally:
            run("down")
            logs = [log.read_text() for log in (tmp_path / "home/cluster/logs").glob("*.log")]
            run("down", "--delete", "--yes")

    assert spans["duckdb"].parent_id == spans["run"].span_id
    assert spans["duckdb"].end_ns > spans["duckdb"].start_ns
    texts = [line for log in logs for line in log.splitlines()]
    assert [text for text in texts if not text.startswith(("{", "READY"))] == []
    lines: list[dict[str, Any]] = [json.loads(text) for text in texts if text.startswith("{")]
    assert {line["role"] for line in lines} >= {"master", "worker", "gateway", "executor"}
    assert any(line["logger"].startswith("distributed.") for line in lines)
    (traced,) = (line for line in lines if line.get("trace_id") == TRACE)
    assert traced["query_id"] == spans["query"].attributes["accel.query_id"]
    (failed,) = {line["query_id"] for line in lines if line.get("outcome") == "INVALID_QUERY"}
    about = {(line["role"], line["tenant"]) for line in lines if line.get("query_id") == failed}
    assert about == {("gateway", "acme"), ("executor", "acme")}
    assert "Porto" not in str(lines)
    assert "'Lyon'" not in str([line for line in lines if "query_id" in line])
