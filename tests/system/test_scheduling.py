"""The groups in which tests run when two processes share them."""

from __future__ import annotations

from scheduling import CLUSTERS, ENGINES, ROOT, group_of, order_of

FILES = sorted(str(file.relative_to(ROOT)) for file in (ROOT / "tests").rglob("test_*.py"))


def test_whole_clusters_run_one_after_the_other() -> None:
    assert group_of("tests/cluster/test_spine.py::test_x") == CLUSTERS
    assert group_of("tests/chaos/test_spine_chaos.py::test_x") == CLUSTERS


def test_database_servers_start_in_fewest_processes() -> None:
    assert group_of("tests/connectors/test_olap_engines.py::test_x") == ENGINES


def test_any_other_file_is_a_group_of_its_own() -> None:
    file = "tests/system/test_scheduling.py"
    assert group_of("tests/system/test_imports.py::test_x[a::b]") == "tests/system/test_imports.py"
    assert group_of("tests/gone.py::test_x") == "tests/gone.py"
    assert file in FILES


def test_clusters_run_first_and_timing_tests_last() -> None:
    files = sorted(FILES, key=order_of)
    assert [group_of(file) for file in files[:3]] == [CLUSTERS] * 3
    assert order_of("tests/query_planner/test_pruning_property.py") < order_of(
        "tests/system/test_imports.py"
    )
