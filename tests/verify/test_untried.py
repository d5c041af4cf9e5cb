"""The explorer finds a leader that leaves work undone, and approves only what it has tested."""

import json

import pytest

from paxos.cli import main

LOG = "--kind log --acceptors 1 --taught none"
LAZY_LEADER = """
from paxos.log.proposer import LogProposer

class Lazy(LogProposer):
    def _next_entry(self, slots, slot):
        return (None, self) if {} else super()._next_entry(slots, slot)
"""


def explored(options: str, capsys) -> dict:
    main(["explore", *options.split(), "--json"])
    return json.loads(capsys.readouterr().out)


@pytest.mark.parametrize("skips", ["slot < slots.end", "slot >= slots.end", "slot == 1"])
def test_a_leader_that_leaves_a_slot_empty_is_found(skips, tmp_path, capsys):
    (tmp_path / "lazy.py").write_text(LAZY_LEADER.format(skips))
    answer = explored(f"{LOG} --with {tmp_path}/lazy.py:Lazy", capsys)
    assert answer["violated"] == "decides-when-quiet"
    assert "BROKEN decides-when-quiet" in answer["scenario"]


@pytest.mark.parametrize(
    ("options", "claim", "verdict"),
    [
        ("--nodes 2 --ballots 1", "promise-kept", "untried"),
        ("--nodes 2 --ballots 1", "agreement", "untried"),
        ("--nodes 2 --ballots 1", "decides-when-quiet", "holds"),
        ("--nodes 2 --ballots 1 --no-hints", "decides-when-quiet", "holds"),
        (f"{LOG} --slots 1", "within-the-window", "untried"),
        (f"{LOG} --slots 1", "agreement", "holds"),
        (f"{LOG} --slots 1", "decides-when-quiet", "holds"),
        (f"{LOG} --asked none", "decides-when-quiet", "untried"),
        (f"{LOG} --asked none", "says-what-it-believes", "untried"),
    ],
)
def test_a_property_holds_only_if_its_situation_was_reached(options, claim, verdict, capsys):
    answer = explored(options, capsys)
    rows = answer["always"] + answer["when_quiet"]
    assert [row["verdict"] for row in rows if row["id"] == claim] == [verdict]


@pytest.mark.parametrize("bound", ["--slots 1", "--window 1", "--ballots 1"])
def test_bounds_without_room_for_a_hole_say_so(bound, capsys):
    assert any("holes" in line for line in explored(f"{LOG} {bound}", capsys)["untested"])
