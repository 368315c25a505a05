"""Take the screenshots for the psql, mariadb and dbt recipes by running the real tools.

    python scripts/recipe_pictures.py

`make tools` installs the prerequisites. It also takes the Superset screenshots if ACCEL_SCREENSHOTS
names a directory.
"""

from __future__ import annotations

import io
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, Final

HERE: Final = Path(__file__).resolve().parent.parent
sys.path += [str(HERE / "tests" / "support")]

# ruff: noqa: E402
from browser import browser_page
from rich.console import Console
from shop_cluster import Shop, open_shop

from accel_dask.local.cluster import LocalOptions

ASSETS: Final = HERE / "docs" / "assets"
DBT: Final = Path(sys.prefix, "tools/flight/dbt/bin/dbt")
REVENUE: Final = "SELECT city, sum(amount) AS revenue FROM orders GROUP BY 1 ORDER BY 2 DESC;"


def terminal(page: Any, name: str, prompt: str, argv: list[str], statements: list[str]) -> None:
    """Save a screenshot of a terminal session. Each statement is appended to `argv` and run."""
    console = Console(record=True, file=io.StringIO(), width=100, highlight=False, markup=False)
    for statement in statements:
        console.print(f"{prompt} {statement}", style="bold")
        console.print(subprocess.check_output([*argv, statement], text=True).rstrip() + "\n")
    page.set_content(console.export_html())
    page.add_style_tag(content="pre {display: inline-block; padding: 1em 1em 0; background: #eee}")
    page.locator("pre").screenshot(path=ASSETS / f"{name}.png")


def dbt_docs(page: Any, shop: Shop, directory: Path) -> None:
    output = {
        "type": "gizmosql", "host": "127.0.0.1", "username": "acme", "password": shop.token,
        "port": int(shop.cluster.gateway_urls[0].rpartition(":")[2]), "database": "accel",
        "schema": "acme", "use_encryption": False,
    }  # fmt: skip
    (directory / "models").mkdir(parents=True)
    for name, content in {
        "profiles.yml": {"shop": {"target": "accel", "outputs": {"accel": output}}},
        "dbt_project.yml": {"name": "shop", "profile": "shop"},
        "models/sources.yml": {"sources": [{"name": "acme", "tables": [{"name": "orders"}]}]},
    }.items():
        (directory / name).write_text(json.dumps(content))
    subprocess.run([DBT, "docs", "generate", "--static", "--quiet"], cwd=directory, check=True)
    page.goto(f"file://{directory}/target/static_index.html#!/source/source.shop.acme.orders")
    page.get_by_text("deliveries").first.wait_for()
    page.screenshot(path=ASSETS / "dbt.png")


def main() -> None:
    with (
        tempfile.TemporaryDirectory() as directory,
        open_shop(Path(directory), LocalOptions(postgres=True, mysql=True)) as shop,
        browser_page() as page,
    ):
        os.environ.update(PGPASSWORD=shop.token, MYSQL_PWD=shop.token, DO_NOT_TRACK="1")
        urls = shop.cluster.protocol_urls
        psql = ["psql", "-X", "-U", "acme", f"{urls['postgres']}/accel", "-c"]
        terminal(page, "psql", "accel=>", psql, [r"\d orders", REVENUE])
        port = urls["mysql"].rpartition(":")[2]
        mariadb = ["mariadb", "--no-defaults", "-t", "-h127.0.0.1", f"-P{port}", "-uacme", "-e"]
        terminal(page, "mariadb", "MySQL>", mariadb, ["DESCRIBE orders;", REVENUE])
        dbt_docs(page, shop, Path(directory, "dbt"))


if __name__ == "__main__":
    main()
