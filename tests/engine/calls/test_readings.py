"""A node serves `paxos state`: in pages from one moment, and with corrections as commands."""

import json

import pytest
from msgspec import msgpack

from engine.once.test_pipeline import open_session
from engine.service_cluster import Cluster
from paxos._engine.access.policy import requirement_of
from paxos._engine.calls.readings import MAX_PAUSE, MAX_READINGS
from paxos._wire.grants import Role
from paxos._wire.rpc import Ask, Poll, Submit
from paxos.state_machine import (
    ClientRequest,
    CommandError,
    Origin,
    TypedStateMachine,
    command,
    encode_request,
)
from paxos.state_machine._fenced_calls import fence_call
from paxos.state_machine._once.recorded import recorded_of
from paxos.state_machine._operator import calls

NOTES = 100


class Board(TypedStateMachine):
    notes: dict[int, str]

    @command
    def write(self, text: str) -> None:
        self.notes.update(dict.fromkeys(range(NOTES), text * 1000))


def submit(payload, session=None):
    return Submit(0, encode_request(ClientRequest(session, 0, 0, payload)))


@pytest.fixture
def cluster():
    cluster = Cluster(make=Board, origin=Origin(7, 0), segment_bytes=1 << 20).elect("A")
    cluster.call("A", submit(Board.write.call("a").payload))
    return cluster


def read(cluster, node, words, reading=b"", page=0):
    payload = calls.encode_call(calls.READ, calls.ReadPage(words, reading, page))
    reply = cluster.call(node, Ask(0, payload, stale=page > 0))
    return msgpack.decode(reply.outcome.value(), type=calls.Page)


def test_all_pages_show_the_state_of_the_first(cluster):
    pages = [read(cluster, "B", ["notes"])]
    while pages[-1].reading:
        cluster.call("A", submit(Board.write.call(str(len(pages))).payload))
        pages.append(read(cluster, "B", ["notes"], pages[-1].reading, len(pages)))
    assert len(pages) > 2
    notes = json.loads("".join(page.text for page in pages))
    assert notes == dict.fromkeys(map(str, range(NOTES)), "a" * 1000)


def test_a_page_whose_reply_was_lost_is_sent_again(cluster):
    first = read(cluster, "B", ["notes"])
    second = read(cluster, "B", ["notes"], first.reading, 1)
    assert read(cluster, "B", ["notes"], first.reading, 1) == second


def test_another_node_does_not_continue_with_another_state(cluster):
    first = read(cluster, "B", ["notes"])
    cluster.call("A", submit(Board.write.call("b").payload))
    read(cluster, "C", ["notes"])
    with pytest.raises(CommandError, match="the output is incomplete"):
        read(cluster, "C", ["notes"], first.reading, 1)


def held_states(cluster, node):
    shares = recorded_of(cluster[node].replica.machine).tree._shares
    return sum(not share.is_released for share in shares if share.root)


def test_a_node_holds_only_a_few_old_states(cluster):
    for _ in range(MAX_READINGS + 2):
        read(cluster, "B", ["notes"])
    assert held_states(cluster, "B") == MAX_READINGS


@pytest.mark.long
def test_a_reading_that_nobody_continues_ends(cluster):
    read(cluster, "B", ["notes"])
    cluster.run(MAX_PAUSE + 1)
    assert held_states(cluster, "B") == 0


def test_a_failed_read_holds_no_state(cluster):
    with pytest.raises(CommandError, match="does not exist"):
        read(cluster, "B", ["notes", "-1"])
    assert held_states(cluster, "B") == 0


def test_a_repeated_correction_takes_effect_once(cluster):
    payload = calls.encode_call(calls.DELETE, calls.Edit(["notes", "1"]))
    request = submit(payload, open_session(cluster))
    first = cluster.call("A", request).outcome.value()
    cluster.call("A", submit(Board.write.call("b").payload))
    assert cluster.call("A", request).outcome.value() == first
    assert read(cluster, "C", ["notes", "1"]).text.startswith('"bbb')


def test_a_watch_cannot_read_the_state_directly(cluster):
    payload = calls.encode_call(calls.READ, calls.ReadPage([]))
    with pytest.raises(CommandError, match="has no query"):
        cluster.call("B", Poll(0, payload, b"")).outcome.value()


@pytest.mark.parametrize("head", calls.COMMAND_HEADS)
def test_a_correction_needs_an_admin_even_under_a_lock(head):
    for payload in (head, fence_call([("lock", 1)], head)):
        assert requirement_of(submit(payload))[0] is Role.ADMIN


@pytest.mark.parametrize("head", calls.QUERY_HEADS)
def test_a_direct_read_needs_an_admin(head):
    assert requirement_of(Ask(0, head, stale=False))[0] is Role.ADMIN


def test_a_writer_may_mention_a_correction():
    assert requirement_of(submit(Board.write.call(calls.SET).payload))[0] is Role.WRITER
