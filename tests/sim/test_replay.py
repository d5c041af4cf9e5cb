"""Any run, saved as text and played again, gives the identical run."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos.errors import MisuseError
from paxos.heartbeat import Timing
from paxos.proof.scenario.cluster import ClusterModel, Kind
from paxos.proof.scenario.commands import (
    At,
    Command,
    Crash,
    Deliver,
    Ending,
    Fail,
    Free,
    Hang,
    Persist,
    ProposeValue,
    Restart,
    Rot,
    SetClock,
    TickNode,
    Timeout,
    Timer,
    Wipe,
)
from paxos.proof.scenario.trace import Broke, TraceEvent
from paxos.proof.scenario.transcript import write
from paxos.proof.sim.cluster import Stage
from paxos.proof.sim.decision.nodes import DecisionNodes
from paxos.proof.sim.player import play

VALUES = ("x", "", "two words", "größe", 'a "quoted" one')
TIMERS = ("challenge", "round", "leader", "persist", "settle", "answer-of-B")


@st.composite
def clusters(draw: st.DrawFn) -> ClusterModel:
    kind = draw(st.sampled_from(Kind))
    return ClusterModel(
        draw(st.sampled_from([("A",), ("A", "B"), ("A", "B", "C")])),
        kind,
        draw(st.sampled_from([(), ("P",)])),
        timing=Timing(seed=draw(st.integers(0, 3))),
        abstract_time=kind is Kind.HEARTBEAT and draw(st.booleans()),
    )


def of_a_node(node_id: str, now: float) -> Iterator[Command]:
    yield from (ProposeValue(node_id, value) for value in VALUES)
    yield from (
        kind(node_id) for kind in (TickNode, Timeout, Hang, Free, Persist, Restart, Rot, Wipe)
    )
    yield from (Timer(node_id, name) for name in TIMERS)
    yield from (Fail(node_id, failure) for failure in ("io", "full", "short"))
    yield from (Crash(node_id, ending, opening) for ending in Ending for opening in (None, 1, 2))
    yield from (At(now + 0.1), SetClock(node_id, 1.5), SetClock(node_id, 0.7, now / 3 + 0.1))


def draw_command(data: st.DataObject, stage: Stage) -> Command:
    """One of the messages that were sent, or something else."""
    messages = sorted(map(Deliver, stage.nodes.sent), key=str)
    if messages and data.draw(st.integers(0, 3)):
        return data.draw(st.sampled_from(messages))
    node_id = data.draw(st.sampled_from(stage.cluster.node_ids))
    return data.draw(st.sampled_from(list(of_a_node(node_id, stage.now))))


@pytest.mark.long
@settings(max_examples=60, deadline=None)
@given(clusters(), st.integers(0, 60), st.data())
def test_replaying_any_run_gives_the_identical_run(
    cluster: ClusterModel, steps: int, data: st.DataObject
) -> None:
    happened: list[TraceEvent] = []
    stage = Stage(DecisionNodes(cluster), happened.append)
    performed: list[Command] = []
    for _ in range(steps):
        command = draw_command(data, stage)
        try:
            stage.perform(command)
        except MisuseError:
            continue  # it is impossible just now, and nothing has happened
        performed.append(command)
    played = play(write(cluster, performed, "any run"))
    assert played.cluster == cluster
    assert list(played.commands) == performed
    assert [h for h in played.happenings if not isinstance(h, Broke)] == happened
    assert play(played.text).text == played.text
