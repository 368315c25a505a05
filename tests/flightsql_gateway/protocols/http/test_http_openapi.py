"""The OpenAPI document, and whether the gateway and the reference page agree with it."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest
from gateway_world import World
from http_world import http_world
from starlette.routing import Route

from accel_dask.model.tenant import Quota
from flightsql_gateway.protocols.http import openapi, problems

REFERENCE = Path(__file__).parents[4] / "docs" / "reference" / "http.md"


def operations(document: Any) -> dict[str, Any]:
    return {
        f"{method.upper()} {path}": operation
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
    }


def test_document_and_reference_list_exactly_the_routes(world: World) -> None:
    assert world.app._http is not None
    routes = {
        f"{method} {route.path}"
        for route in world.app._http.application.routes
        if isinstance(route, Route) and route.path.startswith(openapi.API_PREFIX)
        for method in (route.methods or set()) - {"HEAD"}
    }
    response = httpx.get(f"{world.url}/openapi.json", trust_env=False, verify=False, timeout=60)
    described = operations(response.json())
    assert described.keys() == routes
    assert all(operation["summary"].endswith(".") for operation in described.values())
    assert set(re.findall(r"^\| `(\w+ /v1/\S+)` \|", REFERENCE.read_text(), re.MULTILINE)) == routes
    for path in re.findall(r'"\$ref":"#/([^"]+)"', response.text):
        components, kind, name = path.split("/")
        assert name in response.json()[components][kind]


def test_all_statuses_and_headers_are_documented() -> None:
    text = REFERENCE.read_text()
    assert set(problems.STATUSES.values()) - {499} <= openapi.STATUSES.keys()
    assert set(map(int, re.findall(r"^\| (\d{3}) \|", text, re.MULTILINE))) == {*openapi.STATUSES}
    assert [name for name in openapi.RESULT_HEADERS if f"`{name}`" not in text.lower()] == []


@pytest.fixture
def unlimited() -> Iterator[World]:
    with http_world(Quota(logins_per_second=10_000), compile_cpu_percent=100) as made:
        yield made


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_generated_requests_get_the_documented_responses(unlimited: World, tmp_path: Path) -> None:
    checks = [
        "not_a_server_error",
        "status_code_conformance",
        "content_type_conformance",
        "response_headers_conformance",
        "response_schema_conformance",
    ]
    # No master runs, so the publish of an existing dataset would wait until it times out.
    (tmp_path / "schemathesis.toml").write_text(
        '[[operations]]\ninclude-operation-id = "publishDataset"\n'
        'phases.examples.enabled = false\nparameters = { name = "absent" }\n'
    )
    command = [
        *(str(Path(sys.executable).with_name("schemathesis")), "run"),
        f"{unlimited.url}/openapi.json",
        *("--header", "Authorization: Bearer secret-of-acme"),
        *("--checks", ",".join(checks), "--phases", "examples,fuzzing", "--max-examples", "15"),
        *("--exclude-operation-id", "subscribe"),  # Its response does not end.
        *("--generation-deterministic", "--suppress-health-check", "all"),
        *("--request-timeout", "100"),
    ]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
