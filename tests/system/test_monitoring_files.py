"""The alert rules, their runbook and the Grafana dashboard agree with the code."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import yaml
from docs_site.wire import gateway_metrics, host_metrics, scheduler_metrics
from prometheus_client import generate_latest
from prometheus_client.core import Metric
from required_programs import find_program

from accel_dask.scheduler_plugin.status.conditions import Condition

ROOT = Path(__file__).parents[2]
PROMETHEUS = ROOT / "deploy" / "prometheus"
RULES = [
    rule
    for group in yaml.safe_load((PROMETHEUS / "alerts.yml").read_text())["groups"]
    for rule in group["rules"]
]
DASHBOARD = json.loads((ROOT / "deploy" / "grafana" / "accel-dask.json").read_text())
PANEL_QUERIES = [t["expr"] for panel in DASHBOARD["panels"] for t in panel.get("targets", ())]


def promtool(*arguments: str | Path, text: str = "") -> None:
    done = subprocess.run(
        [find_program("promtool"), *arguments],
        input=text, capture_output=True, text=True, timeout=120, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr


def all_metrics() -> dict[str, Any]:
    return {one.name: one for one in (*scheduler_metrics(), *host_metrics(), *gateway_metrics())}


def test_every_alert_passes_a_promtool_test() -> None:
    cases = yaml.safe_load((PROMETHEUS / "alerts_test.yml").read_text())["tests"]
    checks = [check for case in cases for check in case.get("alert_rule_test", ())]
    assert {c["alertname"] for c in checks if c["exp_alerts"]} == {rule["alert"] for rule in RULES}
    promtool("test", "rules", PROMETHEUS / "alerts_test.yml")


def test_every_condition_matches_exactly_one_alert() -> None:
    selectors = [
        re.findall(r'(\w+)(=~|!~|=)"([^"]*)"', rule["expr"])
        for rule in RULES
        if "accel_condition" in rule["expr"]
    ]
    patterns = (text for matchers in selectors for label, _, text in matchers if label == "code")
    assert {code for text in patterns for code in text.split("|")} <= set(Condition.__members__)
    for condition in Condition:
        labels = {"code": condition.name, "severity": condition.severity.value}
        matching = [
            all(bool(re.fullmatch(text, labels[name])) == (op != "!~") for name, op, text in one)
            for one in selectors
        ]
        assert sum(matching) == 1, condition.name


def test_every_alert_links_to_its_own_runbook_entry() -> None:
    page = "docs/how-to/respond-to-alerts.md"
    headings = re.findall(r"^### (\w+)$", (ROOT / page).read_text(), re.MULTILINE)
    assert sorted(headings) == sorted(rule["alert"] for rule in RULES)
    for rule in RULES:
        assert rule["annotations"]["runbook"] == f"{page}#{rule['alert'].lower()}"


def test_dashboard_queries_parse(tmp_path: Path) -> None:
    assert len(PANEL_QUERIES) > 15
    rules = [
        {"record": f"panel:{number}", "expr": query.replace("$__rate_interval", "1m")}
        for number, query in enumerate(PANEL_QUERIES)
    ]
    file = tmp_path / "panels.yml"
    file.write_text(json.dumps({"groups": [{"name": "panels", "rules": rules}]}))
    promtool("check", "rules", file)


def test_alerts_and_dashboard_use_only_metrics_and_labels_that_exist() -> None:
    suffixes = {"counter": ("_total",), "histogram": ("_bucket", "_sum", "_count")}
    labels = {
        name + suffix: set(metric._labelnames)
        for name, metric in all_metrics().items()
        for suffix in suffixes.get(metric.type, ("",))
    }
    variables = [variable["query"] for variable in DASHBOARD["templating"]["list"]]
    for query in (*PANEL_QUERIES, *variables, *(rule["expr"] for rule in RULES)):
        names = set(re.findall(r"\baccel_\w+", query))
        assert names <= labels.keys(), query
        grouped = re.findall(r"\w+", " ".join(re.findall(r"\bby \(([^)]*)\)", query)))
        used = {*grouped, *re.findall(r'(\w+)(?:=~|!~|!=|=)"', query)}
        assert used <= {"cluster", "namespace", "job", "le"}.union(*map(labels.get, names)), query


@pytest.mark.needs("promtool")
def test_metric_names_follow_prometheus_conventions() -> None:
    families = []
    for name, metric in all_metrics().items():
        # promtool skips a metric that has no samples.
        family = Metric(name, metric.documentation, metric.type)
        suffix = {"counter": "_total", "histogram": "_count"}.get(metric.type, "")
        family.add_sample(name + suffix, dict.fromkeys(metric._labelnames, "x"), 1)
        families.append(family)
    registry: Any = SimpleNamespace(collect=lambda: families)
    promtool("check", "metrics", text=generate_latest(registry).decode())
