"""Messages and states can be used like frozen dataclasses."""

from __future__ import annotations

import copy
import dataclasses
import pickle  # noqa: TID251 - users may pickle messages
import pprint
from typing import Any

import pytest

from paxos import Accept, HeartbeatNode, Identity, Node, Proposal, ProposalID, Quorums, Timing
from paxos.immutable import Immutable
from paxos.log.events import LogStep
from paxos.machine import Ready

NODE = Node[str].recover(Identity("test", "A", "first"), Quorums.majority("ABC"))
BEATING = HeartbeatNode[str].recover(NODE.identity, NODE.quorums, timing=Timing(), now=0.0)
ACCEPT = Accept(Proposal(ProposalID(1, "A"), "value"))


def test_dataclasses_fields_lists_the_fields_with_their_defaults() -> None:
    fields = {field.name: field.default for field in dataclasses.fields(Identity)}
    missing = dataclasses.MISSING
    assert fields == {"cluster": missing, "node_id": missing, "incarnation": missing, "epoch": 0}


def test_dataclasses_replace_changes_a_field() -> None:
    assert dataclasses.replace(NODE.identity, epoch=3) == Identity("test", "A", "first", 3)


def test_dataclasses_replace_rejects_an_unknown_field() -> None:
    with pytest.raises(TypeError, match="promise"):
        dataclasses.replace(NODE.acceptor, promise=ProposalID(3, "B"))


def test_dataclasses_asdict_works() -> None:
    id = ProposalID(1, "A")
    assert dataclasses.asdict(ACCEPT) == {"proposal": {"id": id, "value": "value"}}


@pytest.mark.parametrize("value", [ACCEPT, NODE, BEATING], ids=["Accept", "Node", "all"])
def test_a_copy_is_equal(value: Any) -> None:
    assert copy.deepcopy(value) == value


@pytest.mark.parametrize("value", [ACCEPT, NODE, BEATING], ids=["Accept", "Node", "all"])
def test_a_pickled_value_is_equal(value: Any) -> None:
    assert pickle.loads(pickle.dumps(value)) == value  # noqa: S301 - our own bytes


def test_pprint_shows_a_node() -> None:
    assert repr(NODE.identity) in pprint.pformat(NODE)


def test_a_subclass_may_replace_a_method() -> None:
    class Greeting(Immutable):
        name: str

        def text(self) -> str:
            return f"hello {self.name}"

    class Loud(Greeting):
        def text(self) -> str:
            return super().text().upper()

    assert Loud("A").text() == "HELLO A"


def test_a_step_of_a_log_can_be_unpacked() -> None:
    node, messages, events = LogStep[Any, Any]("a node", (), ("an event",))
    assert (node, messages, events) == ("a node", (), ("an event",))


def test_a_deep_copy_shares_immutable_parts_and_copies_mutable_ones() -> None:
    effects = Ready[Any, Any](None, (ACCEPT,), (), ([],))
    copied = copy.deepcopy(effects)
    assert copied == effects
    assert copied.send[0] is ACCEPT
    assert copied.events[0] is not effects.events[0]
