"""`check_network` accepts a sound network, and names the clause that a broken one violates."""

import asyncio
import threading
from contextlib import asynccontextmanager
from functools import partial
from random import Random

import pytest

from paxos.runtime import MessageNetwork
from paxos.testing import ContractError, check_network


class Sound:
    def __init__(self):
        self.networks = {}
        self.rng = Random(0)

    @asynccontextmanager
    async def open(self, name):
        self.networks[name] = MessageNetwork(name, partial(self.send, name))
        yield self.networks[name]
        del self.networks[name]

    def send(self, sender, recipient, data):
        self.networks[recipient].deliver(sender, data)


class Lossy(Sound):
    def send(self, *message):
        for _ in range(self.rng.choice([0, 2] + [1] * 30)):
            super().send(*message)


class UndecodedSender(Sound):
    def send(self, sender, recipient, data):
        super().send(sender.encode(), recipient, data)


class Text(Sound):
    def send(self, sender, recipient, data):
        super().send(sender, recipient, data.decode(errors="replace"))


class Truncating(Sound):
    def send(self, sender, recipient, data):
        super().send(sender, recipient, data[:1500])


class Broadcasting(Sound):
    def send(self, sender, recipient, data):
        for name in self.networks:
            super().send(sender, name, data)


class OnlyToNodes(Sound):
    def send(self, sender, recipient, data):
        if recipient != "operator":
            super().send(sender, recipient, data)


class OnlySmall(Sound):
    def send(self, sender, recipient, data):
        if len(data) < 1500:
            super().send(sender, recipient, data)


class Shuffling(Sound):
    def send(self, *message):
        asyncio.get_running_loop().call_later(self.rng.random() / 60, super().send, *message)


class Blocking(Sound):
    def send(self, sender, recipient, data):
        if recipient not in self.networks:
            threading.Event().wait(0.6)
        super().send(sender, recipient, data)


class NeverReconnecting(Sound):
    def send(self, sender, recipient, data):
        first = self.networks.setdefault(("first", recipient), self.networks[recipient])
        first.deliver(sender, data)


@pytest.mark.long
@pytest.mark.parametrize("network", [Sound, Lossy])
def test_a_network_that_meets_the_contract_passes(network):
    check_network(network().open)


def slow(*values):
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.mark.parametrize(
    ("network", "clause"),
    [
        (UndecodedSender, "Sender"),
        (Text, "Integrity"),
        (Broadcasting, "Delivery"),
        slow(Truncating, "Integrity"),
        slow(OnlyToNodes, "Delivery"),
        slow(OnlySmall, "Size"),
        slow(Shuffling, "Order"),
        slow(Blocking, "No blocking"),
        slow(NeverReconnecting, "Reconnection"),
    ],
)
def test_the_broken_clause_is_named(network, clause):
    with pytest.raises(ContractError, match=f"^{clause}: "):
        check_network(network().open, timeout=2)
