"""A seeded message broker that drops, duplicates, reorders and replays, in virtual time."""

import asyncio
from collections import Counter, defaultdict
from dataclasses import dataclass
from functools import partial

from paxos.runtime import MessageNetwork
from paxos.runtime._message_network.settings import on_network
from paxos.testing import AsyncLocalCluster
from paxos.testing._virtual_network import LATENCY, current_host

HISTORY = 2000
"""How many messages to each name are kept for replays: the first half, and the latest."""


@dataclass(frozen=True)
class Faults:
    """The probability of each fault, per message."""

    drop: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    replay: float = 0.0
    """Replays a run of old messages. If set, a restarted process also gets the whole history."""

    max_message_bytes: int = 65536
    latency: float = LATENCY

    @classmethod
    def drawn(cls, rng):
        """Return all four faults, each at a random rate."""
        rates = [rng.choice([0.001, 0.01, 0.03]) for _ in range(4)]
        return cls(*rates, max_message_bytes=rng.choice([200, 1200, 65536]))


class FaultyBroker:
    """Connects `MessageNetwork`s. It obeys the cuts and power failures of `loop.network`."""

    def __init__(self, rng, faults=None):
        self.faults = faults or Faults.drawn(rng)
        self.counts = Counter()
        self.bytes_to = Counter()
        self.history = defaultdict(list)
        self._rng = rng
        self._loop = asyncio.get_running_loop()
        self._attached = {}
        self._last_arrival = 0.0

    def network(self, name, host=None):
        """Return the network of a new process, which gets all messages to this name from now on."""
        host = host or current_host()
        send = partial(self._send, name, host)
        network = MessageNetwork(name, send, self.faults.max_message_bytes)
        self._attached[name] = (network, host)
        if self.faults.replay:
            self._loop.call_later(self._rng.random(), self.replay, name, self.history[name][:])
        return network

    def settings(self, cluster, name, host=None):
        """Return settings that carry a new network, for any function that takes a `Cluster`."""
        return on_network(cluster, self.network(name, host))

    def replay(self, recipient, messages):
        for message in messages:
            self._deliver(recipient, *message)

    def _happens(self, fault):
        happens = self._rng.random() < getattr(self.faults, fault)
        if happens:
            self.counts[fault] += 1
        return happens

    def _send(self, sender, host, recipient, data):
        self.counts["oversized"] += len(data) > self.faults.max_message_bytes
        if not host.is_up or len(data) > self.faults.max_message_bytes:
            return
        self.counts["sent"] += 1
        self.bytes_to[recipient] += len(data)
        message = (sender, host, data)
        history = self.history[recipient]
        history.append(message)
        if len(history) > HISTORY:
            del history[HISTORY // 2]
        if self._happens("drop"):
            if self._rng.random() < 0.5:
                raise ConnectionError("the broker is busy")
            return
        arrival = max(self._loop.time() + self.faults.latency, self._last_arrival + 1e-8)
        self._last_arrival = arrival
        if self._happens("duplicate"):
            self._loop.call_at(arrival + self._delay(), self._deliver, recipient, *message)
        if self._happens("replay"):
            start = self._rng.randrange(len(history))
            self._loop.call_at(arrival, self.replay, recipient, history[start : start + 10])
        if self._happens("reorder"):
            arrival += self._delay()
        self._loop.call_at(arrival, self._deliver, recipient, *message)

    def _delay(self):
        return 10 ** self._rng.uniform(-4, 0.5)

    def _deliver(self, recipient, sender, source, data):
        if recipient not in self._attached:
            return
        network, host = self._attached[recipient]
        if host.is_up and not self._loop.network.is_cut(source.name, host.name):
            network.deliver(sender, data)


class FaultyCluster(AsyncLocalCluster):
    """An `AsyncLocalCluster` whose nodes and clients each have a `MessageNetwork`."""

    def __init__(self, *arguments, faults=None, **options):
        super().__init__(*arguments, **options)
        self._faults = faults

    async def __aenter__(self):
        self.broker = FaultyBroker(self._rng("broker"), self._faults)
        self._own_settings = self.broker.settings(self._own_settings, "operator")
        return await super().__aenter__()

    def _settings_of(self, host):
        return self.broker.settings(self._own_settings, host.name, host)
