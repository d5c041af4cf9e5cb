"""Three processes agree on a value over UDP. Each node is named by its port.

    python init.py 7001 7002 7003         # once: creates the data directories
    python udp.py 7001 7002 7003 tea      # this node, its peers, and the value to propose
    python udp.py 7002 7001 7003 coffee
    python udp.py 7003 7001 7002 milk

Kill and restart any of them: it keeps its promises.
"""

import sys
from collections.abc import Sequence
from contextlib import suppress
from select import select
from socket import SOCK_DGRAM, socket
from time import monotonic

from paxos import (
    DurableState,
    Envelope,
    Message,
    PaxosError,
    Propose,
    Quorums,
    Tick,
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


def receive() -> None:
    """Pass one datagram to the machine, if its source address matches its sender."""
    data, address = network.recvfrom(store.capacity)
    with suppress(codec.MalformedError):
        envelope = codec.decode_envelope(data)
        if peers.get(envelope.sender.node_id) == address:
            machine.receive(envelope, monotonic())


class Computer(World[DurableState[bytes]]):
    """Gives the machine a clock, a network, a disk and the terminal."""

    def now(self) -> float:
        """Return the monotonic time in seconds."""
        return monotonic()

    def send(self, envelopes: Sequence[Envelope[Message[bytes]]]) -> None:
        """Send envelopes to other nodes."""
        for envelope in envelopes:
            with suppress(OSError):  # Paxos tolerates lost messages
                network.sendto(codec.encode_envelope(envelope), peers[envelope.recipient])

    def save(self, save: Save[DurableState[bytes]]) -> bool:
        """Save the state. Return True, because it is now on disk."""
        store.save(codec.encode_state(save.state))
        return True

    def tell(self, event: object) -> None:
        """Print an event."""
        print(own, event, flush=True)


print(own, "has promised", machine.node.durable.promised, flush=True)
machine.receive(Propose(value.encode()), monotonic())
while machine.stopped is None:
    if select([network], [], [], machine.timeout(monotonic()))[0]:
        receive()
    machine.receive(Tick(), monotonic())
    perform(machine, Computer())
sys.exit(f"{own}: {machine.stopped}")
