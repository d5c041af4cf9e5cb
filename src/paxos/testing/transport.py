"""The conformance suite for a transport, which carries the envelopes of a single decision.

Its contract:

1. An envelope arrives unchanged. It may be lost, duplicated, reordered or delayed, because the
   algorithm tolerates all of that.
2. It arrives only at its recipient, and only within its cluster.
3. The transport identifies the sender correctly: its cluster, node ID and incarnation. (Protection
   against forged network traffic requires TLS or similar.)
4. `send` returns immediately, and never raises because of a peer. Buffers are bounded, and excess
   data is dropped.
5. While two nodes are running, an envelope that one keeps sending eventually reaches the other,
   regardless of any third node.
6. Peers may stop and restart, start in any order, never read, or send garbage.
7. On shutdown, the transport promptly closes everything that it opened, even if data is still
   buffered. Nothing is delivered after that.

A node relies on nothing else. In particular, it needs neither ordering nor connections.
"""

import asyncio
import tracemalloc
from contextlib import suppress
from dataclasses import replace

import pytest

from paxos.codec._decision import MAX_VALUE_BYTES
from paxos.messages import (
    MAX_NUMBER,
    NO_PROPOSAL,
    NOTHING_ACCEPTED,
    Accept,
    Accepted,
    Chosen,
    Envelope,
    Heartbeat,
    HeartbeatAnswer,
    Message,
    Nack,
    Prepare,
    Promise,
    Proposal,
    ProposalID,
    Request,
)
from paxos.testing._contract import check
from paxos.testing._transport_bench import (
    TALKS,
    TURNS,
    Endpoint,
    Hear,
    TestedNetwork,
    TestedNode,
    TransportBench,
    check_no_tasks,
    in_event_loop,
    no_files_left_open,
    noises,
    turns,
)

__all__ = ["Endpoint", "Hear", "TransportSuite"]


def messages(value_bytes: int) -> list[Message[bytes]]:
    """Return one message of each kind, covering the extremes of values and numbers."""
    low_id = ProposalID(1, "A")
    highest_id = ProposalID(MAX_NUMBER, "C")
    return [
        Prepare(highest_id),
        Promise(low_id, NOTHING_ACCEPTED),
        Promise(highest_id, Proposal(low_id, b"")),
        Accept(Proposal(low_id, bytes(range(256)))),
        Accepted(Proposal(highest_id, b"\0")),
        Nack(low_id, highest_id),
        Chosen(Proposal(low_id, b"\xff" * value_bytes)),
        Request(b"a value"),
        Heartbeat(leading=NO_PROPOSAL, round=0.1),
        HeartbeatAnswer(low_id, 1e9),
    ]


class TransportSuite(TransportBench):
    """Conformance tests for the transport of a single decision. Subclass it, and implement `start`.

    It sends the messages of `codec.encode_envelope`, which a transport for a log cannot encode.

    The tests use real TCP sockets on loopback. For any other medium, also override `addresses`,
    `deaf`, `say` and `overhear`. Set `value_bytes` and `most_bytes_waiting` to your limits.
    """

    # With a working network.

    @in_event_loop
    async def test_what_arrives_is_what_was_sent(self) -> None:
        """Messages of every kind, with values of every size, arrive unchanged."""
        async with self.network("AB") as network, network.node("A") as a, network.node("B") as b:
            for message in messages(self.value_bytes):
                await network.arrives(a, b, Envelope(a.identity, "B", message))

    @in_event_loop
    async def test_every_node_reaches_every_other(self) -> None:
        """Any two nodes can exchange envelopes in both directions."""
        async with self.network("ABC") as network, network.all_nodes() as (a, b, c):
            for one, other in ((a, b), (b, c), (c, a)):
                await network.talk(one, other)

    @in_event_loop
    async def test_only_the_recipient_hears_it(self) -> None:
        """No other node receives an envelope, and one for an unknown node is dropped."""
        async with self.network("ABC") as network, network.all_nodes() as (a, b, c):
            for _ in range(TALKS):
                network.send(a, network.new_envelope(a, "Z"))
                network.send(a, network.new_envelope(a, "C"))
                await network.talk(a, b)
            await network.talk(a, c)

    @in_event_loop
    async def test_nobody_speaks_for_another(self) -> None:
        """An envelope with a forged node ID, cluster or incarnation is never delivered."""
        async with self.network("ABC") as network, network.all_nodes() as (a, b, c):
            await network.talk(a, b)
            for sender in (
                c.identity,
                b.identity,
                replace(a.identity, incarnation="second"),
                replace(a.identity, cluster="bakery"),
            ):
                network.forge(a, replace(network.new_envelope(a, "B"), sender=sender))
                await network.talk(a, b)
                await network.talk(c, b)

    @in_event_loop
    async def test_strangers_are_not_heard(self) -> None:
        """Envelopes from another cluster, or from a node that is not a member, are dropped."""
        async with (
            self.network("ABXZ") as network,
            network.node("A", members="AB") as a,
            network.node("B", members="AB") as b,
            network.node("X", members="ABX", cluster="bakery") as x,
            network.node("Z") as z,
        ):
            for _ in range(TALKS):
                network.forge(x, network.new_envelope(x, "B"))
                network.forge(z, network.new_envelope(z, "B"))
                await network.talk(a, b)

    @in_event_loop
    async def test_what_is_too_large_harms_nobody(self) -> None:
        """An oversized envelope arrives intact or not at all, and does not affect others."""
        async with self.network("AB") as network, network.node("A") as a, network.node("B") as b:
            for size in (self.value_bytes + 5000, MAX_VALUE_BYTES, MAX_VALUE_BYTES + 1):
                network.send(a, Envelope(a.identity, "B", Request(bytes(size))))
                await turns(TALKS)
                await network.talk(a, b)

    # With peers that stop, restart, never read, or send garbage.

    @in_event_loop
    async def test_sending_never_waits_and_what_waits_is_bounded(self) -> None:
        """`send` neither blocks nor buffers without limit if a peer is down or never reads."""
        async with self.network("ABC") as network, network.node("A") as a:
            with self.deaf(network.addresses["C"]):
                tracemalloc.start()
                try:
                    for recipient in "BC":
                        await self._flood(network, a, recipient, 2 * self.most_bytes_waiting)
                    used, _ = tracemalloc.get_traced_memory()
                finally:
                    tracemalloc.stop()
                buffered = f"{used} bytes are buffered for peers that do not read"
                check(used < self.most_bytes_waiting, buffered)

    @in_event_loop
    async def test_a_peer_that_never_reads_does_not_hold_up_another(self) -> None:
        """A peer that never reads does not delay envelopes to other peers."""
        async with self.network("ABC") as network, network.node("A") as a, network.node("B") as b:
            with self.deaf(network.addresses["C"]):
                for _ in range(20):
                    await self._flood(network, a, "C", self.most_bytes_waiting // 20)
                    await network.talk(a, b)

    @in_event_loop
    async def test_a_peer_that_comes_back_is_reached_again(self) -> None:
        """A peer is reachable again each time it restarts at the same address.

        A peer that has lost its disk has a new incarnation. The transport reports it, and the node
        decides what that means.
        """
        async with self.network("AB") as network, network.node("A") as a:
            for incarnation in ("first", "first", "second"):
                async with network.node("B", incarnation=incarnation) as b:
                    await network.talk(a, b)
                network.send(a, network.new_envelope(a, "B"))
                await turns(TURNS)

    @in_event_loop
    async def test_a_peer_may_be_up_long_before_another(self) -> None:
        """The first node keeps retrying until the other one is up."""
        async with self.network("AB") as network, network.node("A") as a:
            for _ in range(20):
                network.send(a, network.new_envelope(a, "B"))
                await turns(TURNS)
            async with network.node("B") as b:
                await network.talk(a, b)

    @pytest.mark.parametrize("seed", range(3))
    @in_event_loop
    async def test_noise_disturbs_nobody(self, seed: int) -> None:
        """The transport survives garbage, even if it differs from valid data by only one bit.

        An exact replay of a peer's data is accepted: only TLS can tell the senders apart.
        """
        async with self.network("AB") as network, network.node("A") as a:
            sample = await self.overhear(
                network.addresses["B"], lambda: network.send(a, network.new_envelope(a, "B"))
            )
            async with network.node("B") as b:
                network.nodes.remove(b)  # garbled data may be valid, so do not check what B gets
                for noise in noises(sample, seed):
                    await self.say(network.addresses["B"], noise)
                await network.talk(a, b)

    @in_event_loop
    async def test_it_ends_with_everything_that_it_opened(self) -> None:
        """Shutdown closes all sockets and tasks, so a new transport can reuse the address."""
        with no_files_left_open():
            async with self.network("AB") as network:
                for _ in range(3):
                    async with network.node("A") as a, network.node("B") as b:
                        await network.talk(a, b)
                    check_no_tasks()

    @in_event_loop
    async def test_nothing_is_heard_after_the_end(self) -> None:
        """A stopped transport delivers nothing, even while peers keep sending to it."""
        async with self.network("ABC") as network, network.node("A") as a, network.node("C") as c:
            async with network.node("B") as b:
                await network.talk(a, b)
            heard = len(b.heard)
            for _ in range(TALKS):
                network.send(a, network.new_envelope(a, "B"))
                await network.talk(a, c)
            check(len(b.heard) == heard, "B received an envelope after it had stopped")

    @in_event_loop
    async def test_it_ends_though_much_still_waits(self) -> None:
        """A peer that never reads does not delay shutdown."""
        async with self.network("ABC") as network:
            with self.deaf(network.addresses["C"]):
                async with network.node("A") as a:
                    await self._flood(network, a, "C", self.most_bytes_waiting)

    @in_event_loop
    async def test_it_may_be_cancelled_while_it_starts(self) -> None:
        """Cancellation at any point leaks nothing, and frees the address."""

        async def run(network: TestedNetwork) -> None:
            async with network.node("A"):
                await asyncio.Event().wait()

        with no_files_left_open():
            async with self.network("AB") as network:
                for loop_turns in range(12):  # cancel one step later each time
                    task = asyncio.create_task(run(network))
                    await turns(loop_turns)
                    task.cancel()
                    with suppress(asyncio.CancelledError):
                        await task
                    check_no_tasks()
                async with network.node("A") as a, network.node("B") as b:
                    await network.talk(a, b)

    async def _flood(
        self, network: TestedNetwork, sender: TestedNode, recipient: str, size: int
    ) -> None:
        """Send this many bytes to a node that does not read them."""
        burst_size = 50
        bursts = size // self.value_bytes // burst_size + 1
        for _ in range(bursts):
            for _ in range(burst_size):
                value = bytes(self.value_bytes)  # a new object each time, to use memory
                network.forge(sender, Envelope(sender.identity, recipient, Request(value)))
            await turns(5)
