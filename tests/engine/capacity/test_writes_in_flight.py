"""A node's headroom counts each write once, wherever it was when a snapshot began."""

import pytest

from engine.capacity.test_footprint import UNKNOWN
from paxos._engine.events import SnapshotWanted
from paxos._engine.log_service import controls_of
from paxos._wire.rpc import Submit
from paxos.state_machine import TypedStateMachine, command
from paxos.state_machine._calls.sessions import ClientRequest, encode_request
from support.ledger import Node

VALUE = bytes(900)
WRITES = 4


class Pile(TypedStateMachine):
    values: list[bytes]

    @command(adds_data=True)
    def add(self, value: bytes) -> None:
        self.values.append(value)


def write(node, count):
    for _ in range(count):
        request = ClientRequest(None, node.number, 0, Pile.add.call(VALUE).payload)
        node.call(Submit(0, encode_request(request)))


@pytest.mark.parametrize("unapplied", [0, 1, WRITES - 1])
@pytest.mark.parametrize("later", [0, 2])
@pytest.mark.parametrize("is_observed", [False, True])
def test_the_estimate_after_a_snapshot_has_each_write_once(unapplied, later, is_observed):
    node = Node(Pile)
    controls = controls_of(node.service)
    write(node, WRITES - unapplied)
    controls.requests.hold()
    write(node, unapplied)
    if is_observed:
        controls.schedule.headroom_with(UNKNOWN)
    node.give(SnapshotWanted())
    controls.requests.release()
    write(node, later)
    node.do_jobs()
    assert node.archive.store.snapshot.size // len(VALUE) == WRITES - unapplied
    assert controls.schedule.headroom_with(UNKNOWN).state // len(VALUE) == WRITES + later
