"""A node in a threaded application: one thread drives the machine, and any other can call `decide`.

    python init.py 7001 7002 7003            # once: creates the data directories
    python threads.py 7001 7002 7003 tea     # this node, its peers, and the value to propose
    python threads.py 7002 7001 7003 coffee
    python threads.py 7003 7001 7002 milk

A second thread reads from the network and a third writes to disk, so the machine keeps responding
while the disk is busy. All threads talk to it through one queue.
"""

import sys
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from queue import Empty, Queue
from socket import SOCK_DGRAM, socket
from threading import Thread
from time import monotonic
from typing import TypeAlias

from paxos import (
    DurableState,
    Envelope,
    Event,
    Message,
    PaxosError,
    Propose,
    Quorums,
    Tick,
    ValueChosen,
    codec,
    durable,
)
from paxos.service import Save, World, perform

try:
    own, *others, value = sys.argv[1:]
    peers = {name: ("127.0.0.1", int(name)) for name in others}
    network = socket(type=SOCK_DGRAM)
    network.bind(("127.0.0.1", int(own)))
    store = durable.open(own)
except ValueError, OverflowError:
    sys.exit(__doc__)
except (OSError, PaxosError) as error:
    sys.exit(f"{sys.argv[1]}: {error}")
machine = codec.recover_machine(store, Quorums.majority([own, *others]), now=monotonic())
disk = ThreadPoolExecutor(max_workers=1)
Saved: TypeAlias = tuple[Save[DurableState[bytes]], Future[None]]
inputs: Queue[Envelope[Message[bytes]] | Propose[bytes] | Saved] = Queue(1000)
chosen: Future[bytes] = Future()


def decide(value: bytes) -> bytes:
    """Propose a value, and return the one that is chosen. Any thread may call this."""
    inputs.put(Propose(value))
    return chosen.result()


def work() -> None:
    """The application's own work, which needs a decision."""
    print(own, "got the decision", decide(value.encode()), flush=True)


def listen() -> None:
    """Queue each datagram whose source address matches its sender."""
    while True:
        data, address = network.recvfrom(store.capacity)
        with suppress(codec.MalformedError):
            envelope = codec.decode_envelope(data)
            if peers.get(envelope.sender.node_id) == address:
                inputs.put(envelope)


class Computer(World[DurableState[bytes]]):
    """Gives the machine a clock, a network and a disk. Only the machine's thread uses it."""

    def now(self) -> float:
        """Return the monotonic time in seconds."""
        return monotonic()

    def send(self, envelopes: Sequence[Envelope[Message[bytes]]]) -> None:
        """Send envelopes to other nodes."""
        for envelope in envelopes:
            with suppress(OSError):  # Paxos tolerates lost messages
                network.sendto(codec.encode_envelope(envelope), peers[envelope.recipient])

    def save(self, save: Save[DurableState[bytes]]) -> bool:
        """Start saving on the disk thread. Return False, because it is not on disk yet."""
        saving = disk.submit(store.save, codec.encode_state(save.state))
        saving.add_done_callback(lambda saved: inputs.put((save, saved)))
        return False

    def tell(self, event: Event[bytes]) -> None:
        """Print an event, and wake the threads that are waiting for the decision."""
        print(own, event, flush=True)
        if isinstance(event, ValueChosen):
            chosen.set_result(event.proposal.value)


print(own, "has promised", machine.node.durable.promised, flush=True)
Thread(target=listen, daemon=True).start()
Thread(target=work, daemon=True).start()
while True:
    with suppress(Empty):
        match inputs.get(timeout=machine.timeout(monotonic())):
            case save, saved:
                saved.result()  # raises if the disk failed, which stops the process
                perform(machine, Computer(), save)
            case message:
                machine.receive(message, monotonic())
    machine.receive(Tick(), monotonic())
    perform(machine, Computer())
