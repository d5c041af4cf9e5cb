"""`check_network` accepts a sound network, and names the clause that a broken one violates."""

import asyncio
import queue
import threading
from contextlib import asynccontextmanager
from functools import partial
from itertools import permutations
from random import Random

import pytest

from paxos.runtime import MessageNetwork
from paxos.testing import ContractError, _network_check, check_network
from runtime.event_loop import SharedClockLoop, VirtualWatchingLoop
from runtime.virtual_disk import virtual_disks


class Clock:
    """Gives the check the time of its loop. For other threads, only the test moves it."""

    outside_the_loop = 0.0

    def monotonic(self):
        try:
            return asyncio.get_running_loop().time()
        except RuntimeError:
            return self.outside_the_loop


@pytest.fixture
def virtual_time(monkeypatch):
    """A stall of the host must not look like a lost message, or like a `send` that blocks."""
    clock = Clock()
    monkeypatch.setattr(_network_check, "time", clock)
    monkeypatch.setattr(asyncio.events, "new_event_loop", VirtualWatchingLoop)
    with virtual_disks():
        yield clock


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
    seconds = 0.3  # the default election timeout

    def send(self, sender, recipient, data):
        if recipient not in self.networks:
            threading.Event().wait(self.seconds)
        super().send(sender, recipient, data)


class BlockingBriefly(Blocking):
    seconds = 0.05


class BlockingOnce(Blocking):
    def send(self, sender, recipient, data):
        try:
            super().send(sender, recipient, data)
        except KeyError:
            self.seconds = 0


class NeverReconnecting(Sound):
    def send(self, sender, recipient, data):
        first = self.networks.setdefault(("first", recipient), self.networks[recipient])
        first.deliver(sender, data)


class Queued(Sound):
    """Each process has a bounded queue, and a thread that empties it."""

    blocks = False

    def __init__(self):
        super().__init__()
        self.queues = {}

    @asynccontextmanager
    async def open(self, name):
        inbox = self.queues[name] = queue.Queue(200)
        async with super().open(name) as network:

            def receive():
                while message := inbox.get():
                    network.deliver(*message)

            thread = threading.Thread(target=receive)
            thread.start()
            try:
                yield network
            finally:
                del self.queues[name]
                inbox.put(None)
                thread.join()

    def send(self, sender, recipient, data):
        self.queues[recipient].put((sender, data), block=self.blocks)


class BlockingWhenFull(Queued):
    blocks = True


class ForgettingClients(Sound):
    def send(self, sender, recipient, data):
        if recipient == "operator":
            NeverReconnecting.send(self, sender, recipient, data)
        else:
            super().send(sender, recipient, data)


@pytest.mark.long
@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("network", [Sound, Lossy, Queued])
def test_a_network_that_meets_the_contract_passes(network, monkeypatch):
    monkeypatch.setattr(asyncio.events, "new_event_loop", SharedClockLoop)  # it waits for threads
    check_network(network().open)


def slow(*values):
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.mark.usefixtures("virtual_time")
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
        slow(NeverReconnecting, "Reconnection"),
        slow(ForgettingClients, "Reconnection"),
    ],
)
def test_the_broken_clause_is_named(network, clause):
    with pytest.raises(ContractError, match=f"^{clause}: "):
        check_network(network().open, timeout=2)


@pytest.mark.long
@pytest.mark.parametrize("network", [Blocking, BlockingBriefly, BlockingOnce, BlockingWhenFull])
def test_a_send_that_blocks_in_real_time_is_found(network):
    with pytest.raises(ContractError, match=r"^No blocking: "):
        check_network(network().open, timeout=60)


@pytest.mark.long
@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("route", [*permutations(["operator", "A", "C"], 2)], ids="-".join)
def test_a_fault_of_one_direction_is_found(route):
    class OneNarrowRoute(Sound):
        def send(self, sender, recipient, data):
            if (sender, recipient) != route or len(data) < 1500:
                super().send(sender, recipient, data)

    with pytest.raises(ContractError, match=f"^Size: .* from {route[0]} has reached {route[1]}"):
        check_network(OneNarrowRoute().open, timeout=0.3)


@pytest.mark.long
@pytest.mark.parametrize("hangs_in", ["opened", "closed"])
def test_the_check_ends_although_the_network_hangs(hangs_in, virtual_time, monkeypatch):
    released = threading.Event()
    network = Sound()

    def hang():
        virtual_time.outside_the_loop = 5.1
        released.wait()

    @asynccontextmanager
    async def open_network(name):
        if hangs_in == "opened":
            hang()
        async with network.open(name) as opened:
            yield opened
        hang()

    monkeypatch.setattr(_network_check, "BASE_SECONDS", 0)
    monkeypatch.setattr(_network_check, "FLOOD_MESSAGES", 1)
    try:
        with pytest.raises(ContractError, match=f"is being {hangs_in}: .* not ended in 5 s"):
            check_network(open_network, timeout=0.5)
    finally:
        released.set()
