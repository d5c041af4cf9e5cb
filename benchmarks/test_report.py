"""The report of `make bench`: tables, goals, the page and its chart."""

import json
import sys
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

import pytest

sys.path.append(str(Path(__file__).parent))

import report

import paxos

PAGE = Path(__file__).parent.parent / "docs/reference/performance.md"
MACHINE = {
    "cpu": {"count": 2, "brand_raw": "Some processor"},
    "machine": "x86_64",
    "system": "Linux",
    "python_version": "3.11.7",
}


def benchmark(group: str, median: float = 1.0, **extra: Any) -> dict[str, Any]:
    return {"group": group, "name": "test_it", "stats": {"median": median}, "extra_info": extra}


def reported(tmp_path: Path, *benchmarks: dict[str, Any]) -> str:
    """Run the report, and return the page."""
    results, page = tmp_path / "results.json", tmp_path / "page.md"
    results.write_text(json.dumps({"machine_info": MACHINE, "benchmarks": benchmarks}))
    page.write_text(PAGE.read_text())
    report.main(results, page)
    return page.read_text()


@pytest.mark.parametrize(
    "group", ["commits", "reads", "faults", "breadth", "beside pysyncobj", "beside dqlite"]
)
def test_the_page_has_a_place_for_each_table(tmp_path: Path, group: str) -> None:
    row = {"Clients": 16, "System": "log", "Ops/s": 4321.0, "p50 (ms)": 2.0}
    page = reported(tmp_path, benchmark(group, rows=[row]))
    assert "|      16 | log    | 4,321 |        2 |" in page
    assert (
        f"Plain Paxos {paxos.__version__} on 2 cores (Some processor), Linux, CPython 3.11" in page
    )


def test_a_component_is_printed_with_its_rate(tmp_path, capsys):
    reported(tmp_path, benchmark("saves", 0.001))
    assert "| saves       | it      |      1,000 |       |" in capsys.readouterr().out


def test_the_page_shows_a_figure_without_its_goal(tmp_path):
    row = {"Measurement": "failover", "Result": report.against(0.5, 0.6)}
    page = reported(tmp_path, benchmark("faults", rows=[row]))
    assert "| failover    |    0.5 |" in page
    assert "≥" not in page


@pytest.mark.parametrize(
    ("figure", "text"), [(0.999, "0.99"), (1.15, "1.15"), (1.999, "1.99"), (1234.9, "1,234")]
)
def test_a_figure_that_is_rounded_down_is_never_shown_higher(figure, text):
    assert report.against(report.rounded_down(figure), None) == text


def test_a_ratio_is_the_median_of_the_ratios_of_the_rounds():
    assert report.median_ratio([2, 3, 8], [1, 6, 4]) == 2


def test_unmeasured_tables_are_left_unchanged(tmp_path: Path) -> None:
    page = reported(tmp_path)
    assert page.partition("## Commits")[2] == PAGE.read_text().partition("## Commits")[2]


def test_a_missed_goal_is_printed_but_is_no_failure(tmp_path, capsys):
    baseline = benchmark("saves", 1.0, is_baseline=True)
    reported(tmp_path, baseline, benchmark("saves", 2.0, wanted=0.6))
    assert "0.5 (≥ 0.6: missed)" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("options", "text"), [("'--enable-optimizations'", "(an optimized"), (None, "(built without")]
)
def test_the_page_says_whether_the_interpreter_is_optimized(tmp_path, monkeypatch, options, text):
    monkeypatch.setattr(sys, "base_prefix", "/opt/python")
    monkeypatch.setattr(report.sysconfig, "get_config_var", lambda _: options)
    assert f"CPython 3.11.7 {text}" in reported(tmp_path)


def test_the_chart_has_a_line_for_each_system_and_a_point_for_each_row(tmp_path: Path) -> None:
    rows = [
        {"Clients": clients, "System": system, "Ops/s": 100.0 * clients, "p50 (ms)": clients / 2}
        for clients in (1, 16, 64)
        for system in ("log", "bare")
    ]
    reported(tmp_path, benchmark("commits", rows=rows))
    chart = ET.parse(tmp_path / "page.svg")  # noqa: S314 - our own file
    tags = [element.tag.rpartition("}")[2] for element in chart.iter()]
    assert tags.count("circle") == 6
    assert tags.count("polyline") == 4, "two lines, and two in the legend"
