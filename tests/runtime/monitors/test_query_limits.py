"""What the thread that watches a slow query does, with a clock that the test controls."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from paxos._engine.calls.long_poll import Query
from paxos._wire import rpc
from paxos.runtime._config.network import SENDER, WRITE_FROM_THREAD
from paxos.runtime._embedded.in_process import Pipe
from paxos.runtime._monitors import slow_queries
from paxos.runtime._monitors.slow_queries import SlowQueries
from paxos.runtime._net.connection import SIGN_OF_LIFE, Connection
from paxos.runtime._sockets import protocol
from paxos.runtime._sockets.log_protocol import decode_reply
from paxos.state_machine import MachineError
from runtime.event_loop import in_event_loop

LIMIT = 3


class Node:
    """Its queries take as many seconds as the test says, and are checked once a second."""

    def __init__(self, monkeypatch):
        self.now = 0
        self.interrupts = 0
        monkeypatch.setattr(slow_queries, "monotonic", lambda: self.now)
        monkeypatch.setattr(slow_queries, "interrupt_query", self._interrupt)
        self.queries = SlowQueries(SimpleNamespace(query=self._query), 1.0, self, LIMIT)

    def call_when_idle(self, _interval, check):
        self.check = check

    def _interrupt(self, _thread):
        self.interrupts += 1

    def _query(self, _payload):
        for _ in range(self._seconds):
            self.check()
            self.now += 1
        return "an answer"

    def run(self, client, seconds, number=1, payload=b"report"):
        self._seconds = seconds
        return self.queries.run(Query(client, number, payload))


def client_with(extra):
    return Mock(Connection, transport=asyncio.Transport(extra))


def listening_client(kind, frames):
    if kind == "socket":
        client = client_with({"socket": object()})
        client.announce = frames.append
        return client
    return client_with({WRITE_FROM_THREAD: frames.append, SENDER: "nightly"})


def silent_client(name="nightly"):
    return client_with({SENDER: name})


@pytest.mark.parametrize("kind", ["socket", "message network"])
@in_event_loop
async def test_a_client_is_told_to_wait_and_then_refused_once_for_each_query(monkeypatch, kind):
    node = Node(monkeypatch)
    for number in 1, 2:
        frames = []
        node.run(listening_client(kind, frames), LIMIT + 2, number)
        *signs, refusal = frames
        assert signs == [SIGN_OF_LIFE] * LIMIT
        reply = decode_reply(refusal[protocol.FRAME.size :])
        assert (type(reply), reply.number) == (rpc.Declined, number)
        assert node.interrupts == 2 * number


@in_event_loop
async def test_the_time_of_earlier_queries_does_not_count(monkeypatch):
    node = Node(monkeypatch)
    for _ in range(3):
        node.run(silent_client(), LIMIT)
    assert node.interrupts == 0


@in_event_loop
async def test_a_query_that_has_ended_is_left_alone(monkeypatch):
    node = Node(monkeypatch)
    frames = []
    node.run(listening_client("socket", frames), 0)
    node.check()
    assert frames == []


@in_event_loop
async def test_a_client_in_the_process_of_its_node_has_no_limit(monkeypatch):
    node = Node(monkeypatch)
    node.run(Mock(Connection, transport=Mock(Pipe)), 2 * LIMIT)
    assert node.interrupts == 0


@in_event_loop
async def test_a_client_that_could_not_be_told_is_refused_when_it_comes_back_once(monkeypatch):
    node = Node(monkeypatch)
    node.run(silent_client(), LIMIT + 2)
    node.now += 2 * LIMIT
    with pytest.raises(MachineError, match="blocked its node"):
        node.run(silent_client(), 0)
    assert node.run(silent_client(), 0) == "an answer"


@pytest.mark.parametrize(
    ("name", "number", "payload"),
    [("other", 1, b"report"), ("nightly", 2, b"report"), ("nightly", 1, b"other")],
)
@in_event_loop
async def test_another_call_does_not_get_that_refusal(monkeypatch, name, number, payload):
    node = Node(monkeypatch)
    node.run(silent_client(), LIMIT + 1)
    assert node.run(silent_client(name), 0, number, payload) == "an answer"


@in_event_loop
async def test_a_refusal_that_was_sent_is_not_repeated(monkeypatch):
    node = Node(monkeypatch)
    client = listening_client("message network", [])
    node.run(client, LIMIT + 1)
    assert node.run(client, 0) == "an answer"
