"""Three processes agree on an order over HTTP, in JSON. Each node is named by its port.

    python init.py 7001 7002 7003         # once: creates the data directories
    python http_json.py 7001 7002 7003    # this node, then its peers
    python http_json.py 7002 7001 7003
    python http_json.py 7003 7001 7002
    curl -d '{"drink": "tea"}' http://127.0.0.1:7001/order

The response is the order that was chosen, which may be a different one. This example does not
authenticate senders: on an untrusted network, use mutual TLS.
"""

import json
import sys
from collections.abc import Sequence
from concurrent.futures import Future
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from queue import Empty, Full, Queue
from threading import Thread
from time import monotonic

from paxos import (
    DurableState,
    Envelope,
    Event,
    FaultError,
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


class Handler(BaseHTTPRequestHandler):
    """Handles requests from nodes and clients, each in its own thread."""

    def do_POST(self) -> None:
        """Pass the request to the machine's thread. A client waits for the decision."""
        try:
            size = int(self.headers["Content-Length"] or 0)
            if not 0 <= size <= 2 * store.capacity:
                raise ValueError(f"{size} bytes: at most {2 * store.capacity} are read")
            body = self.rfile.read(size)
            if self.path == "/envelope":
                inputs.put(read_envelope(body))
                self.answer(202)
            elif self.path == "/order":
                inputs.put(Propose(read_order(body)))
                self.answer(200, chosen.result(timeout=30))
            else:
                self.answer(404)
        except TimeoutError:
            self.answer(503, b'"no quorum is reachable: this order may still be chosen"')
        except (ValueError, FaultError) as error:
            self.answer(400, json.dumps(str(error)).encode())

    def answer(self, status: int, body: bytes = b"") -> None:
        """Reply in JSON."""
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(body)

    def log_request(self, code: object = "-", size: object = "-") -> None:
        """Suppress the access log: nodes post many times per second."""


def read_envelope(body: bytes) -> Envelope[Message[bytes]]:
    """Decode an envelope. In JSON, its value is base64-encoded."""
    envelope = codec.envelope_from_json(body, value_bytes=value_bytes)
    if envelope.sender.node_id not in others:
        raise ValueError(f"{envelope.sender.node_id} is not another node of this cluster")
    return envelope


def read_order(body: bytes) -> bytes:
    """Convert an order to canonical JSON, because values must be hashable and dicts are not."""
    order = json.dumps(json.loads(body), sort_keys=True).encode()
    if len(order) > value_bytes:
        raise ValueError(f"an order of {len(order)} bytes: at most {value_bytes} are allowed")
    return order


def post(name: str) -> None:
    """Post the envelopes for one peer. Failed posts are dropped: the machine retries as needed."""
    while True:
        body = outboxes[name].get()
        with (
            suppress(OSError, HTTPException),
            closing(HTTPConnection("127.0.0.1", ports[name], timeout=1)) as connection,
        ):
            connection.request("POST", "/envelope", body)
            connection.getresponse()


class Computer(World[DurableState[bytes]]):
    """Gives the machine a clock, a network and a disk, and reports the decision."""

    def now(self) -> float:
        """Return the monotonic time in seconds."""
        return monotonic()

    def send(self, envelopes: Sequence[Envelope[Message[bytes]]]) -> None:
        """Queue envelopes for other nodes, without blocking."""
        for envelope in envelopes:
            with suppress(Full):
                outboxes[envelope.recipient].put_nowait(codec.envelope_to_json(envelope))

    def save(self, save: Save[DurableState[bytes]]) -> bool:
        """Save the state. Return True, because it is now on disk."""
        store.save(codec.encode_state(save.state))
        return True

    def tell(self, event: Event[bytes]) -> None:
        """Print an event, and wake the threads that are waiting for the decision."""
        print(own, event, flush=True)
        if isinstance(event, ValueChosen):
            chosen.set_result(event.proposal.value)


try:
    own, *others = sys.argv[1:]
    ports = {name: int(name) for name in (own, *others)}
    server = ThreadingHTTPServer(("127.0.0.1", ports[own]), Handler)
    store = durable.open(own)
except ValueError, OverflowError:
    sys.exit(__doc__)
except (OSError, PaxosError) as error:
    sys.exit(f"{sys.argv[1]}: {error}")
value_bytes = store.capacity - codec.STATE_OVERHEAD
machine = codec.recover_machine(store, Quorums.majority([own, *others]), now=monotonic())
inputs: Queue[Envelope[Message[bytes]] | Propose[bytes]] = Queue(1000)
outboxes: dict[str, Queue[bytes]] = {name: Queue(100) for name in others}
chosen: Future[bytes] = Future()

Thread(target=server.serve_forever, daemon=True).start()
for name in others:
    Thread(target=post, args=[name], daemon=True).start()

print(own, "has promised", machine.node.durable.promised, flush=True)
while machine.stopped is None:
    with suppress(Empty):
        machine.receive(inputs.get(timeout=machine.timeout(monotonic())), monotonic())
    machine.receive(Tick(), monotonic())
    perform(machine, Computer())
sys.exit(f"{own}: {machine.stopped}")
