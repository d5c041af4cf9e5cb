"""Decisions per second in one process, with roles, nodes and machines, and with another library.

Each decision starts from scratch, with three new acceptors, one proposer and one learner. All three
acceptors promise and vote. There is no disk or network I/O.
"""

from collections import deque
from typing import Any

import pytest

from paxos import (
    Acceptor,
    Envelope,
    Identity,
    Learner,
    Machine,
    Message,
    Node,
    Propose,
    Proposer,
    Quorums,
)

QUORUMS = Quorums.majority("ABC")
IDENTITIES = {name: Identity("benchmark", name, "first") for name in "ABC"}

pytestmark = pytest.mark.benchmark(group="decisions", min_rounds=30)


def decide_by_roles() -> object:
    proposer: Proposer[str] = Proposer("A", QUORUMS)
    acceptors: dict[str, Acceptor[str]] = {name: Acceptor() for name in "ABC"}
    learner: Learner[str] = Learner(QUORUMS)
    proposer, _ = proposer.propose("tea")
    proposer, prepare = proposer.prepare()
    accept = None
    for name, acceptor in acceptors.items():
        acceptors[name], promise = acceptor.receive_prepare(prepare)
        proposer, reply = proposer.receive_promise(name, promise)  # type: ignore[arg-type]  # a fresh acceptor has no reason to refuse
        accept = accept or reply
    for name, acceptor in acceptors.items():
        acceptors[name], vote = acceptor.receive_accept(accept)  # type: ignore[arg-type]  # a quorum has promised
        learner, _ = learner.receive_accepted(name, vote)  # type: ignore[arg-type]  # as above
    return learner.chosen.value


def decide_by_nodes() -> object:
    nodes: dict[str, Node[str]] = {name: Node.recover(IDENTITIES[name], QUORUMS) for name in "ABC"}
    nodes["A"], messages, _ = nodes["A"].propose("tea")
    in_flight: deque[Envelope[Message[str]]] = deque(messages)
    while in_flight:
        envelope = in_flight.popleft()
        nodes[envelope.recipient], messages, _ = nodes[envelope.recipient].step(envelope, 0.0)
        in_flight.extend(messages)
    return nodes["C"].chosen.value


def decide_by_machines() -> object:
    machines: dict[str, Machine[Node[str], Any, str]] = {
        name: Machine(Node.recover(IDENTITIES[name], QUORUMS)) for name in "ABC"
    }
    machines["A"].receive(Propose("tea"), 0.0)
    while todo := [
        (machine, ready) for machine in machines.values() if not (ready := machine.ready()).is_empty
    ]:
        for machine, ready in todo:
            if ready.persist is not None:
                machine.persisted()
            for envelope in (*ready.send, *ready.send_after_persist):
                machines[envelope.recipient].receive(envelope, 0.0)
    return machines["C"].node.chosen.value


def decide_by_composable_paxos(peer: Any) -> object:
    """Make the same decision with `composable_paxos`, which was written for Python 2.

    It compares proposal IDs with `None`, which fails on Python 3. So all its roles start with a
    lowest ID instead, and its learner starts with votes for that ID.
    """
    nothing = peer.ProposalID(0, "")
    proposer = peer.Proposer("A", 2)
    proposer.highest_accepted_id = nothing
    acceptors = [peer.Acceptor(name, nothing, nothing) for name in "ABC"]
    learner = peer.Learner("A", 2)
    learner.acceptors = dict.fromkeys("ABC", nothing)
    before = learner.proposals[nothing] = peer.Learner.ProposalStatus(None)
    before.acceptors, before.retain_count = set("ABC"), 3
    proposer.propose_value("tea")
    prepare, accept = proposer.prepare(), None
    for acceptor in acceptors:
        accept = proposer.receive_promise(acceptor.receive_prepare(prepare)) or accept
    for acceptor in acceptors:
        learner.receive_accepted(acceptor.receive_accept(accept))
    return learner.final_value


def test_composable_paxos(benchmark: Any) -> None:
    peer = pytest.importorskip("composable_paxos", reason="`make bench` installs it")
    benchmark.extra_info["is_baseline"] = True
    assert benchmark(decide_by_composable_paxos, peer) == "tea"


def test_roles(benchmark: Any) -> None:
    benchmark.extra_info["wanted"] = 0.25
    assert benchmark(decide_by_roles) == "tea"


def test_nodes(benchmark: Any) -> None:
    assert benchmark(decide_by_nodes) == "tea"


def test_machines(benchmark: Any) -> None:
    assert benchmark(decide_by_machines) == "tea"
