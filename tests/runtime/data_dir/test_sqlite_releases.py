"""The ways to hand over a full-text index that `sqlite/test_two_releases.py` leaves out."""

import subprocess
import sys
from pathlib import Path

import pytest

from sqlite.two_releases import EARLIER, Holder, hand_over_and_back, holder, later
from support.hosts import poll

__all__ = ["holder", "later"]  # fixtures

pytestmark = [pytest.mark.long, pytest.mark.timeout(400)]

WAYS = [
    Holder.restart,
    Holder.backup,
    Holder.backup_of_the_directory,
    Holder.export_and_import,
    Holder.repair,
]


@pytest.mark.parametrize("hand_over", WAYS)
def test_each_answer_is_that_of_a_fresh_index(holder, later, hand_over):
    hand_over_and_back(holder, later, hand_over)


@pytest.mark.parametrize("hand_over", [Holder.restart, Holder.kill])
def test_the_header_reveals_a_later_sqlite_in_a_database_without_a_mark(holder, later, hand_over):
    holder.save_without_marks(EARLIER, [range(1, 800)])
    holder.hosts.stop(holder.node)
    holder.save_without_marks(later, [holder.rng.choices(range(1, 21), k=25) for _ in range(30)])
    hand_over(holder, EARLIER)
    holder.edit_and_search()


def test_queries_on_a_stale_index_stop_no_node_with_a_later_sqlite(later):
    tests = Path(__file__).parents[2] / "sqlite/test_stale_index.py"
    command = [
        *later.split(),
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-m",
        "long or not long",
        tests,
    ]
    subprocess.run(command, check=True, timeout=300)


def test_status_mentions_members_on_both_sides(holder, later):
    holder.start(later)
    holder.fill()
    assert "3.44" not in holder.hosts.run("paxos status")
    holder.add(EARLIER)
    note = "SQLite is older than 3.44 on B, but not on A"
    poll(lambda: note in holder.hosts.attempt("paxos status").stdout)
    poll(lambda: holder.hosts.attempt("paxos status").returncode == 0)
