"""HTTP requests to the health checks and metrics of a local process."""

from __future__ import annotations

from contextlib import closing
from http.client import HTTPConnection


def fetch(port: int, path: str, token: str = "") -> tuple[int, str]:
    """Send a GET request to 127.0.0.1, and return the status and body of the response."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        connection.request("GET", path, headers={"Authorization": f"Bearer {token}"})
        response = connection.getresponse()
        return response.status, response.read().decode()
