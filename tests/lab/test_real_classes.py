"""No bundled run uses a mutant or a stand-in, except for the rule that it says it removes."""

import re

import pytest

from lab.reader import Reader
from paxos._engine.log_service import LogService
from paxos.heartbeat import Heartbeats
from paxos.lab._text.lessons import LESSONS
from paxos.lab.state import unpack
from paxos.log import LogProposer
from paxos.proof.scenario.transcript import shipped
from paxos.proof.sim.player import play


def opening_of(text):
    (line,) = re.findall(r"^cluster .*", text, re.MULTILINE)
    return re.sub(r" breaks=\S+", "", line)


OPENINGS = {opening_of(text) for text in (*shipped().values(), *(it.start for it in LESSONS))}


def check_classes(opening):
    player = play(opening)
    machine = player.servers["A"].machine
    assert type(machine.node.heartbeats) is Heartbeats
    if opening.startswith("cluster log"):
        assert all(player.cluster.features)
        assert type(machine) is LogService
        assert type(machine.node.log.proposer) is LogProposer


@pytest.mark.parametrize("opening", sorted(it for it in OPENINGS if "cluster node" not in it))
def test_a_story_or_a_lesson_runs_the_real_classes(opening):
    check_classes(opening)


@pytest.mark.parametrize(
    "click", [("start log",), ("cluster", "log 3 0 0"), ("without read-asks-a-quorum",)]
)
def test_a_new_log_runs_the_real_classes(click):
    check_classes(opening_of(unpack(Reader().do(*click).state["run"])))
