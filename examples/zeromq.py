"""A replicated class over ZeroMQ, in a program with threads and without asyncio.

Write a `cluster.toml` whose nodes A, B and C have no addresses. Then, in three terminals:

    pip install pyzmq
    python zeromq.py A                # and B, and C. Type a name to draw a ticket for it
    python zeromq.py operator status  # or any other command of `paxos`

Any process on this host can claim any name. Between hosts, authenticate them with CURVE.
"""

import os
import sys
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from threading import Thread

import zmq

from paxos import blocking, cli
from paxos.runtime import MessageNetwork
from paxos.state_machine import TypedStateMachine, command

# The network.

NAMES = ["A", "B", "C", "D", "operator"]
PORTS = os.environ.get("ZEROMQ_PORTS", "7001 7002 7003 7004 7005").split()
URLS = {name: f"tcp://127.0.0.1:{port}" for name, port in zip(NAMES, PORTS, strict=True)}


@contextmanager
def open_network(name: str) -> Generator[MessageNetwork]:
    """Receive on one socket, and send on one socket per recipient."""
    context = zmq.Context()
    context.setsockopt(zmq.LINGER, 100)  # milliseconds in which the last messages can leave
    context.setsockopt(zmq.IMMEDIATE, 1)  # queue nothing for a process that is down
    inbox = context.socket(zmq.PULL)
    inbox.bind(URLS[name])
    outboxes = {recipient: context.socket(zmq.PUSH) for recipient in URLS}
    for recipient, outbox in outboxes.items():
        outbox.connect(URLS[recipient])

    def send(recipient: str, data: bytes) -> None:
        outboxes[recipient].send(name.encode() + b" " + data, zmq.NOBLOCK)

    def receive() -> None:
        with inbox, suppress(zmq.ContextTerminated):
            while True:
                sender, _, data = inbox.recv().partition(b" ")
                network.deliver(sender.decode(errors="replace"), data)

    network = MessageNetwork(name, send)
    Thread(target=receive, daemon=True).start()
    try:
        yield network
    finally:
        for outbox in outboxes.values():
            outbox.close()
        context.term()


# The application.


class Tickets(TypedStateMachine):
    """Gives each customer a number that nobody else has."""

    numbers: dict[str, int]

    @command
    def draw(self, customer: str) -> int:
        """Return the customer's number, which is the next one if the customer is new."""
        return self.numbers.setdefault(customer, len(self.numbers) + 1)


def serve(network: MessageNetwork) -> None:
    """Run a node, and let a pool of threads draw a ticket for each line of input."""
    with (
        blocking.join("cluster.toml", network.name, machine=Tickets, network=network) as cluster,
        ThreadPoolExecutor() as threads,
    ):

        def draw(customer: str) -> None:
            try:
                number = cluster.call(Tickets.draw.call(customer))
                print(f"{customer} has ticket {number}", flush=True)
            except blocking.PaxosError as error:
                print(f"{customer} must try again: {error}", flush=True)

        for line in sys.stdin:
            threads.submit(draw, line.strip())


if __name__ == "__main__":
    if len(sys.argv) < 2 or sys.argv[1] not in NAMES:
        sys.exit(__doc__)
    with open_network(sys.argv[1]) as opened:
        if sys.argv[2:]:
            sys.exit(cli.main(sys.argv[2:], network=opened))
        serve(opened)
