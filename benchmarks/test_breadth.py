"""The table of `breadth.py`, and a short run of it."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

sys.path.append(str(Path(__file__).parent))

import breadth
from breadth_systems import Cost


def test_a_ratio_of_times_is_never_shown_lower():
    assert breadth.ratio([1.101, 5, 0.1], [1, 1, 1]) == 1.11


def test_each_system_keeps_its_own_costs_although_the_order_alternates():
    calls = []

    def turn(seconds):
        calls.append(seconds)
        return Cost(seconds, 0)

    costs = breadth.take_turns([lambda: turn(1), lambda: turn(2)], seconds=0)
    assert calls == [1, 2, 1, 2, 2, 1, 1, 2]
    assert [[cost.wall for cost in each] for each in costs] == [[1, 1, 1], [2, 2, 2]]


def test_a_pattern_selects_by_operation_and_interface():
    found = breadth.selected(breadth.OBJECT_FEATURES, "^lock.*: join")
    assert [(feature.title, *feature.ours) for feature in found] == [
        ("lock and release", "`join`"),
        ("lock and release, 8 callers", "`join`"),
    ]


def test_the_page_has_a_row_for_each_operation_and_a_column_for_each_interface():
    common = {"Operation": "get", "Peer": "etcd", "Peer (ms)": 2}
    rows = [common | {"Interface": name, "Ratio": ratio} for name, ratio in [("a", 3), ("CLI", 9)]]
    assert breadth.side_by_side(rows, ["a", "b"]) == [
        {"Operation": "get", "etcd (ms)": 2, "a": 3, "b": ""}
    ]


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("etcd"), reason="etcd is not installed")
def test_a_run_compares_a_class_with_etcd():
    pytest.importorskip("aetcd", reason="`make bench` installs it")
    command = [sys.executable, breadth.__file__, "--seconds", "0", "--only", "^command: class"]
    _, _, row = subprocess.check_output(command, text=True).splitlines()
    operation, interface, ours, peer, theirs, ratio = map(str.strip, row.strip("|").split("|"))
    assert (operation, interface, peer) == ("command", "class", "etcd")
    assert min(map(float, [ours, theirs, ratio])) > 0
