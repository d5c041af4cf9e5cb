"""Each example decides, and its decision survives SIGKILL."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import pytest

from examples.nodes import example
from paxos import durable
from paxos.codec._decision import decode_state

pytestmark = pytest.mark.long

PROPOSED = ("tea", "coffee", "milk")


@dataclass
class Life:
    """What three nodes said before all of them were killed, and two of them after that."""

    chosen: list[str]
    promised: list[str]
    """The contents of the two nodes' disks while they were down."""

    chosen_later: list[str]
    promised_later: list[str]


@pytest.fixture(scope="module", params=["udp.py", "http_json.py", "threads.py"])
def life(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Life:
    with example(request.param, tmp_path_factory.mktemp("nodes"), nodes=3) as cluster:
        nodes = [cluster.start(*each) for each in zip(cluster.names, PROPOSED, strict=True)]
        chosen = [node.chosen() for node in nodes]
        for node in nodes:
            node.kill()
        two = cluster.names[1:]
        promised = [promised_on_disk(cluster.directory / name) for name in two]
        restarted = [cluster.start(name, "water") for name in two]
        return Life(
            chosen,
            promised,
            [node.chosen() for node in restarted],
            [node.promised for node in restarted],
        )


def promised_on_disk(directory: Path) -> str:
    state = durable.inspect(directory).state
    assert state is not None
    return str(decode_state(state).promised)


def test_three_processes_agree_on_a_proposed_value(life: Life) -> None:
    (value,) = set(life.chosen)
    assert value.strip('"') in PROPOSED


def test_killed_nodes_keep_their_promises(life: Life) -> None:
    assert life.promised_later == life.promised
    assert set(life.promised) != {"none"}  # one may have learned the decision from the others


def test_a_decision_survives_the_death_of_all_nodes(life: Life) -> None:
    assert set(life.chosen_later) == set(life.chosen)
