"""From version 8 of the objects on, only the order of related effects changes the state."""

from itertools import combinations, product

import pytest

from objects.node.test_effects import Node
from paxos.state_machine import Outbox, Timers, TypedStateMachine, command

EFFECTS = {
    "mail 1": lambda shop: shop.mail.put("1"),
    "mail 2": lambda shop: shop.mail.put("2"),
    "audit": lambda shop: shop.audit.put("1"),
    "set a": lambda shop: shop.timers.set("a", 1, Shop.ring.call("a")),
    "set a later": lambda shop: shop.timers.set("a", 1.5, Shop.ring.call("a later")),
    "set b": lambda shop: shop.timers.set("b", 1, Shop.ring.call("b")),
    "set c": lambda shop: shop.timers.set("c", 0.5, Shop.ring.call("c")),
    "alarm a": lambda shop: shop.alarms.set("a", 0.2, Shop.ring.call("alarm")),
    "cancel a": lambda shop: shop.timers.cancel("a"),
    "cancel d": lambda shop: shop.timers.cancel("d"),
}

RELATED = [
    ("mail 1", "mail 2"),
    ("set a", "set a later"),
    ("set a", "set b"),  # they fire in this order
    ("set a", "cancel a"),
    ("set a later", "cancel a"),
]

planned = []
"""The effects of the command, which stand for its code."""


class Shop(TypedStateMachine):
    rung: list[str]
    timers: Timers
    alarms: Timers
    mail: Outbox[str]
    audit: Outbox[str]

    @command
    def run(self) -> None:
        for name in planned:
            EFFECTS[name](self)

    @command
    def ring(self, name: str) -> None:
        self.rung.append(name)


def node_after(names, version):
    planned[:] = names
    node = Node(Shop, objects=version)
    node.call(Shop.run.call()).value()
    return node


def trace(names, version):
    machine = node_after(names, version).replica.machine
    return machine.take_effects_checksum(), list(machine.snapshot())


@pytest.mark.parametrize("pair", list(combinations(EFFECTS, 2)), ids=", ".join)
def test_a_swap_changes_the_state_and_the_checksum_only_if_the_effects_are_related(pair):
    checksum, state = trace(pair, version=8)
    swapped_checksum, swapped_state = trace(pair[::-1], version=8)
    assert (checksum != swapped_checksum) == (state != swapped_state) == (pair in RELATED)


def test_the_same_jobs_and_timers_run_in_the_same_order_as_under_version_7():
    for names in product(["mail 1", "mail 2", "set a", "set b", "set c", "cancel a"], repeat=3):
        old, new = node_after(names, version=7), node_after(names, version=8)
        old.wait(2)
        new.wait(2)
        assert new.mail == old.mail, names
        assert new.replica.machine.own.rung == old.replica.machine.own.rung, names


def test_version_7_keeps_the_checksum_of_its_release():
    checksum, _ = trace(list(EFFECTS), version=7)
    assert checksum == 2511427958
