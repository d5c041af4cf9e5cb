"""Commands per second through the leader's `LogMachine` alone, without disk or network I/O.

Followers vote immediately, and writes to disk complete immediately. Each command is 16 bytes.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from paxos import Envelope, Identity, Tick, Timing
from paxos.log.entries import Configuration, Configurations, Limits, Member
from paxos.log.events import Append, Read
from paxos.log.log_node import LogMachine, LogNode
from paxos.log.messages import (
    EVERY_LATER_SLOT,
    AcceptedIn,
    AcceptIn,
    Confirm,
    Confirmed,
    PrepareFrom,
    PromiseFrom,
)
from paxos.log.slots import LogState
from paxos.messages import Heartbeat, HeartbeatAnswer

IDENTITIES = {name: Identity("benchmark", name, "first") for name in "ABC"}
MEMBERS = Configuration.of(Member(name, "first") for name in "ABC")
BATCHES = 100

pytestmark = pytest.mark.benchmark(group="commands through a leader", min_rounds=10)


class Leader:
    """The machine of node A, with two fake followers that accept every request."""

    def __init__(self, slot: int = 0) -> None:
        """Start with all slots below `slot` chosen and persisted."""
        state = LogState[bytes](
            first=slot, chosen_below=slot, configurations=Configurations.fixed(MEMBERS)
        )
        node = LogNode[bytes].recover(
            IDENTITIES["A"], state, limits=Limits(), timing=Timing(), now=0.0
        )
        self.machine, self.now = LogMachine[bytes](node, 0.0), 0.0
        while not self.machine.node.heartbeats.leads:
            self.now += 0.1
            self.give(Tick())

    def give(self, *inputs: Any) -> None:
        """Feed these inputs in order, and process the outputs until the machine is idle."""
        for each in inputs:
            self.machine.receive(each, self.now)
        while not (ready := self.machine.ready()).is_empty:
            for envelope in ready.send:
                self._answer(envelope)
            if ready.persist is not None:
                self.machine.persisted()
            for envelope in ready.send_after_persist:
                self._answer(envelope)

    def _answer(self, envelope: Envelope[Any]) -> None:
        if envelope.recipient == "A":
            self.machine.receive(envelope, self.now)
            return
        match envelope.message:
            case AcceptIn(slot, proposal):
                answer: Any = AcceptedIn(slot, proposal.id)
            case Heartbeat(leading, round):
                answer = HeartbeatAnswer(leading, round)
            case PrepareFrom(id, slot):
                answer = PromiseFrom(id, slot, EVERY_LATER_SLOT, slot)
            case Confirm(id, round):
                answer = Confirmed(id, round)
            case _:
                return
        self.machine.receive(Envelope(IDENTITIES[envelope.recipient], "A", answer), self.now)


def commands(count: int) -> tuple[bytes, ...]:
    return tuple(b"command %08d" % n for n in range(count))


def test_one_command_at_a_time(benchmark: Any) -> None:
    benchmark.extra_info["is_baseline"] = True
    run(benchmark, [Append(commands(1))] * BATCHES, count=BATCHES)


def test_in_batches_of_64(benchmark: Any) -> None:
    benchmark.extra_info.update(wanted=20, wanted_rate=100_000)
    run(benchmark, [Append(commands(64))] * BATCHES, count=64 * BATCHES)


def test_in_16_concurrent_batches_of_64(benchmark: Any) -> None:
    """The leader forms its own batches from them, and pipelines several slots."""
    benchmark.extra_info.update(wanted=20, wanted_rate=100_000)
    leader = Leader()
    appends = [Append(commands(64))] * 16
    benchmark.extra_info["count"] = 64 * 16
    benchmark(partial(leader.give, *appends))
    assert leader.machine.node.log.proposer.queue == ()


@pytest.mark.benchmark(group="reads through a leader", min_rounds=10)
def test_reads_confirmed_one_by_one(benchmark: Any) -> None:
    benchmark.extra_info["is_baseline"] = True
    leader, numbers = Leader(), iter(range(1 << 40))
    benchmark(lambda: leader.give(Read(next(numbers))))


@pytest.mark.benchmark(group="reads through a leader", min_rounds=10)
def test_reads_confirmed_in_batches_of_64(benchmark: Any) -> None:
    benchmark.extra_info.update(count=64, wanted=4)
    leader, numbers = Leader(), iter(range(1 << 40))
    benchmark(lambda: leader.give(*(Read(next(numbers)) for _ in range(64))))


def run(benchmark: Any, appends: list[Append[bytes]], *, count: int, slot: int = 0) -> None:
    leader = Leader(slot)
    benchmark.extra_info["count"] = count
    benchmark(_give_each(leader, appends))
    log = leader.machine.node.log
    assert log.chosen_below >= slot + len(appends)
    assert log.proposer.queue == ()


@pytest.mark.benchmark(group="commands by log length", min_rounds=10)
@pytest.mark.parametrize("slot", [1_000, 1_000_000], ids="after {:,} slots".format)
def test_append(benchmark: Any, slot: int) -> None:
    """The cost of an append does not depend on the length of the log."""
    benchmark.extra_info.update({"is_baseline": True} if slot == 1_000 else {"wanted": 0.8})
    run(benchmark, [Append(commands(1))] * BATCHES, count=BATCHES, slot=slot)


def _give_each(leader: Leader, appends: list[Append[bytes]]) -> Callable[[], None]:
    def give() -> None:
        for append in appends:
            leader.give(append)

    return give
