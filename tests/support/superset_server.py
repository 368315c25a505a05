"""A Superset server as installed by scripts/tools/superset.sh, and a client for its REST API."""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

PLACE: Final = Path(sys.prefix, "tools", "superset")
_CONFIG: Final = """
SECRET_KEY = "only-for-tests"
FEATURE_FLAGS = {"ESTIMATE_QUERY_COST": True}
WTF_CSRF_ENABLED = False
SQLLAB_TIMEOUT = 300
"""


@contextmanager
def serving(home: Path) -> Iterator[str]:
    """Start a new Superset that logs to `home`, and yield its URL."""
    shutil.copytree(PLACE / "home", home, dirs_exist_ok=True)
    (home / "config.py").write_text(_CONFIG)
    environ = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    environ |= {"SUPERSET_HOME": str(home), "SUPERSET_CONFIG_PATH": str(home / "config.py")}
    with socket.create_server(("127.0.0.1", 0)) as listener, (home / "log").open("w") as log:
        options = ("--bind", f"fd://{listener.fileno()}", "--threads", "8", "--timeout", "0")
        options += ("--keep-alive", "900", "--graceful-timeout", "1")
        with subprocess.Popen(
            (PLACE / "bin" / "gunicorn", *options, "superset.app:create_app()"),
            cwd=home, env=environ, stdout=log, stderr=log, pass_fds=[listener.fileno()],
        ) as server:  # fmt: skip
            try:
                yield f"http://127.0.0.1:{listener.getsockname()[1]}"
            finally:
                server.terminate()


class Superset:
    """A browser session that is logged in as the administrator."""

    def __init__(self, url: str, page: Any) -> None:
        self.url, self.page = url, page
        page.request.post(f"{url}/login/", form={"username": "admin", "password": "admin"})

    def call(self, method: str, path: str, **body: Any) -> Any:
        response = self.page.request.fetch(
            f"{self.url}/api/v1/{path}", method=method, data=body or None
        )
        assert response.ok, response.text()
        return response.json()

    def rows(self, dataset: int, **query: Any) -> list[tuple[Any, ...]]:
        """Return the rows that a chart with this query receives."""
        source = {"id": dataset, "type": "table"}
        (result,) = self.call("POST", "chart/data", datasource=source, queries=[query])["result"]
        return [tuple(row.values()) for row in result["data"]]

    def open_sql_lab(self, database: int, sql: str) -> None:
        """Open a new SQL Lab tab with `sql` in its editor."""
        tab = {"name": "Orders", "dbId": database, "schema": "acme", "sql": sql, "queryLimit": 1000}
        self.page.goto("about:blank")
        self.page.request.post(f"{self.url}/tabstateview/", form={"queryEditor": json.dumps(tab)})
        self.page.goto(f"{self.url}/sqllab/")

    def dashboard(self, title: str, dataset: int, charts: dict[str, dict[str, Any]]) -> str:
        """Create a dashboard with a row of `charts` and a time range filter, and return its URL."""
        made = self.call("POST", "dashboard/", dashboard_title=title, published=True)["id"]
        row = {"type": "ROW", "children": [], "meta": {"background": "BACKGROUND_TRANSPARENT"}}
        nodes: dict[str, Any] = {
            "ROOT_ID": {"type": "ROOT", "children": ["GRID_ID"]},
            "GRID_ID": {"type": "GRID", "children": ["ROW-1"]},
            "ROW-1": row,
        }
        for name, form in charts.items():
            chart = self.call(
                "POST", "chart/", slice_name=name, viz_type=form["viz_type"], dashboards=[made],
                datasource_id=dataset, datasource_type="table", params=json.dumps(form),
            )["id"]  # fmt: skip
            row["children"].append(f"CHART-{chart}")
            nodes[f"CHART-{chart}"] = {
                "type": "CHART",
                "children": [],
                "parents": ["ROOT_ID", "GRID_ID", "ROW-1"],
                "meta": {"chartId": chart, "width": 12 // len(charts), "height": 45},
            }
        layout = {name: {"id": name, **node} for name, node in nodes.items()}
        dates = {
            "id": "NATIVE_FILTER-dates", "type": "NATIVE_FILTER", "name": "Dates",
            "filterType": "filter_time", "targets": [{}], "controlValues": {},
            "defaultDataMask": {"extraFormData": {}, "filterState": {}}, "cascadeParentIds": [],
            "scope": {"rootPath": ["ROOT_ID"], "excluded": []},
        }  # fmt: skip
        self.call(
            "PUT",
            f"dashboard/{made}",
            position_json=json.dumps({"DASHBOARD_VERSION_KEY": "v2", **layout}),
            json_metadata=json.dumps({"native_filter_configuration": [dates]}),
        )
        return f"{self.url}/superset/dashboard/{made}/"
