"""Keeps the deployment tests from starting container runtimes outside their sandbox."""

from __future__ import annotations

import os

import pytest


@pytest.fixture(scope="session", autouse=True)
def sandbox() -> None:
    if os.environ.get("ACCEL_DEPLOY_SANDBOX") != "1":
        pytest.skip("The deployment tests run only through `make deploy-test`.")
