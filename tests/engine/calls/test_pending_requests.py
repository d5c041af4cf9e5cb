"""`PendingRequests` and `ReadRounds`: when commands and queries are answered."""

from itertools import count

import pytest
from msgspec.structs import replace

from paxos._engine.calls.fair_queue import MAX_QUEUE_DELAY, STANDING_QUEUE_DELAY
from paxos._engine.calls.long_poll import Query, when_changed
from paxos._engine.calls.poll_timeouts import MAX_POLL_TIMEOUT
from paxos._engine.calls.read_rounds import ReadRounds
from paxos._engine.calls.requests import REQUEST_BYTES, PendingRequests, read_numbers
from paxos._engine.events import Outputs
from paxos._engine.pacing.budget import SLICE
from paxos._wire.rpc import Declined, Overloaded, Unclear
from paxos.heartbeat import NEVER
from paxos.log.entries import NO_OP, Commands
from paxos.messages import MAX_NUMBER
from paxos.state_machine import command, query
from paxos.state_machine._calls.sessions import ClientRequest, encode_request
from paxos.state_machine._replica.executor import SLOW, SlowCommandError
from paxos.state_machine._replica.replica import Replica
from support.ledger import Ledger

TEA = Ledger.count.call("tea")
NO_TEA_YET = when_changed(TEA.payload, b"\0")
WINDOW = 0.5


class Brittle(Ledger):
    @command
    def break_command(self) -> None:
        raise RuntimeError("out of tea")

    @query
    def break_query(self) -> int:
        raise RuntimeError("out of tea" + "!" * 2000)


def request(call, sequence=0):
    return encode_request(ClientRequest(None, sequence, 0, call.payload))


ADD_TEA = request(Ledger.add.call("tea"))


class Node:
    """With `is_slow`, each command and query uses up the budget of a tick."""

    def __init__(self, *, is_slow=False, max_pending=100):
        readings = count(step=0.6 * SLICE if is_slow else 0.0)
        self.out = Outputs()
        self.requests = PendingRequests(Replica(Brittle), self.out, lambda: next(readings))
        self.requests.now = 10.0
        self.rounds = ReadRounds(self.requests, count(1), max_pending)
        self.slots = count()

    def add_tea(self):
        self.requests.chosen(next(self.slots), Commands((ADD_TEA,)))

    def start_read(self, *queries, now=10.0):
        self.rounds.batcher.waiting += queries
        return self.rounds.next_read(now).number

    @property
    def answers(self):
        return {reply.number: TEA.decode(reply.outcome.value()) for _, reply in self.out.replies}


def ask(number, payload=TEA.payload, client="a client"):
    return Query(client, number, payload)


def wait_for_tea(number, timeout=0.0):
    return ask(number)._replace(call=replace(NO_TEA_YET, timeout=timeout))


def test_a_query_is_answered_as_soon_as_its_read_point_is_applied():
    node = Node()
    for number, slot in enumerate([2, 0, 1, 1]):
        node.requests.answer_at(slot, ask(number))
    node.add_tea()
    node.add_tea()
    assert node.answers == {0: 2, 1: 0, 2: 1, 3: 1}


def test_all_clients_that_wait_for_a_command_get_its_one_outcome():
    node = Node()
    assert node.requests.wait_for(ADD_TEA, "first", 1)
    assert not node.requests.wait_for(ADD_TEA, "second", 2)
    node.add_tea()
    assert [client for client, _ in node.out.replies] == ["first", "second"]
    assert node.answers == {1: 1, 2: 1}
    assert (node.requests.answered, node.requests.command_cost) == (2, 0)


def test_a_follower_leaves_the_answer_to_the_leader():
    node = Node()
    node.requests.is_leading = False
    node.requests.wait_for(ADD_TEA, "a client", 1)
    node.add_tea()
    assert (node.out.replies, node.requests.count) == ([], 1)


def test_an_entry_without_commands_answers_no_client():
    node = Node()
    node.requests.wait_for(ADD_TEA, "a client", 1)
    node.requests.chosen(0, NO_OP)
    assert (node.out.replies, node.requests.count) == ([], 1)


def test_commands_count_toward_the_limit_by_their_total_size():
    node = Node()
    weights = []
    for command_bytes in bytes(REQUEST_BYTES - 1), b"!":
        node.requests.wait_for(command_bytes, "a client", 1)
        weights.append(node.requests.waiting)
    assert weights == [1, 3]


def test_giving_up_keeps_the_excluded_commands_pending():
    node = Node()
    node.requests.wait_for(b"proposed", "first", 1)
    node.requests.wait_for(b"kept", "second", 2)
    node.requests.give_up_all(Unclear, but=[b"kept"])
    assert node.out.replies == [("first", Unclear(1))]
    assert node.requests.is_pending(b"kept")


def test_nothing_runs_on_a_held_replica_until_it_is_released():
    node = Node()
    node.requests.hold()
    node.add_tea()
    node.requests.answer_at(0, ask(1))
    node.requests.tick()
    assert (node.out.replies, node.requests.replica.applied_below) == ([], 0)
    assert (node.requests.due, node.requests.is_behind) == (NEVER, False)
    node.requests.release()
    assert node.answers == {1: 1}


def test_a_poll_is_not_rerun_on_a_held_replica():
    node = Node()
    node.requests.answer(wait_for_tea(1))
    node.add_tea()
    node.requests.hold()
    node.requests.poll(WINDOW, 10.0)
    assert node.answers == {}
    node.requests.release()
    node.requests.poll(WINDOW, 10.0)
    assert node.answers == {1: 1}


def test_an_entry_that_the_replica_already_contains_is_skipped():
    node = Node()
    node.requests.replica.apply(0, NO_OP)
    node.requests.hold()
    node.add_tea()
    node.add_tea()
    node.requests.release()
    assert node.requests.replica.machine.counts == {"tea": 1}


def test_a_node_is_behind_while_entries_wait_for_the_next_tick():
    node = Node(is_slow=True)
    node.add_tea()
    node.add_tea()
    assert (node.requests.is_behind, node.requests.due) == (True, 10.0)
    node.requests.tick()
    assert (node.requests.is_behind, node.requests.due) == (False, NEVER)


def test_slow_polls_are_rerun_over_several_ticks():
    node = Node(is_slow=True)
    for number in range(3):
        node.requests.answer(wait_for_tea(number))
        node.requests.tick()
    node.add_tea()
    for answered in range(1, 4):
        node.requests.poll(WINDOW, 10.0)
        assert len(node.answers) == answered
        node.requests.tick()


def test_queries_that_wait_for_time_to_run_are_pending():
    node = Node(is_slow=True)
    for number in range(5):
        node.requests.answer(ask(number))
    node.requests.now += 0.25
    assert node.requests.count == 5 - len(node.answers) > 0
    assert (node.requests.queue_delay, node.requests.due) == (0.25, 10.25)


def test_a_query_is_refused_on_arrival_only_if_its_client_has_a_standing_queue():
    node = Node(is_slow=True)
    for number in range(5):
        node.requests.answer(ask(number, client="busy"))
    node.out.replies.clear()
    node.requests.now += STANDING_QUEUE_DELAY
    node.requests.answer(ask(5, client="busy"))
    node.requests.answer(ask(6, client="quiet"))
    assert node.out.replies == [("busy", Overloaded(5))]


def test_waiting_queries_neither_run_nor_expire_on_a_held_replica():
    node = Node(is_slow=True)
    for number in range(5):
        node.requests.answer(ask(number))
    node.out.replies.clear()
    node.requests.hold()
    node.requests.now += MAX_QUEUE_DELAY
    node.requests.tick()
    assert node.out.replies == []
    node.requests.release()
    node.requests.tick()
    assert node.out.replies[-1] == ("a client", Overloaded(4))


def test_an_exception_in_a_query_is_logged_and_truncated_in_the_reply():
    node = Node()
    node.requests.answer(ask(1, Brittle.break_query.call().payload))
    (note,) = node.out.notes
    assert note.text.startswith("caught an exception in a query: ")
    assert "out of tea" not in note.text
    ((client, reply),) = node.out.replies
    assert (client, type(reply)) == ("a client", Declined)
    assert "out of tea" in reply.reason
    assert len(reply.reason) <= 1000


def test_an_exception_in_a_command_is_logged_with_its_error():
    node = Node()
    node.requests.chosen(0, Commands((request(Brittle.break_command.call()),)))
    ((text, error),) = node.out.notes  # a released program may unpack a note
    assert text == f"caught an exception in a command: {error}".replace(": out of tea", "")


def test_a_slow_query_is_logged():
    out = Outputs()
    readings = count(step=SLOW)
    PendingRequests(Replica(Ledger, clock=lambda: next(readings)), out).answer(ask(1))
    (note,) = out.notes
    assert isinstance(note.error, SlowCommandError)
    assert note.text == f"was blocked by a slow command or query: {note.error}"


# Read rounds.


def test_a_confirmation_releases_only_the_queries_of_its_own_round():
    node = Node()
    first = node.start_read(ask(1), ask(2))
    second = node.start_read(ask(3))
    node.rounds.confirmed(second, 0, 10.0)
    node.rounds.confirmed(second, 0, 10.0)
    assert node.answers == {3: 0}
    node.rounds.confirmed(first, 1, 10.0)
    node.add_tea()
    assert node.answers == {1: 1, 2: 1, 3: 0}


def test_a_query_waits_briefly_for_others_while_a_round_is_in_flight():
    node = Node()
    node.rounds.confirmed(node.start_read(ask(1)), 0, 10.002)
    node.start_read(ask(2), now=11.0)
    node.rounds.batcher.waiting.append(ask(3))
    assert node.rounds.next_read(11.0) is None
    assert node.rounds.batcher.due == pytest.approx(11.001)


@pytest.mark.parametrize("nonce", [0.0, 1 - 2**-53])
def test_read_numbers_fit_into_a_message(nonce):
    assert 0 <= next(read_numbers(nonce)) <= MAX_NUMBER


def test_a_failed_read_returns_its_queries_once():
    node = Node()
    number = node.start_read(ask(1))
    assert [node.rounds.failed(number) for _ in range(2)] == [[ask(1)], []]


def test_starting_over_confirms_a_new_read_point_for_the_waiting_queries():
    node = Node()
    node.rounds.confirmed(node.start_read(ask(1)), 100, 10.0)
    node.rounds.batcher.waiting.append(ask(2))
    node.rounds.start_over()
    node.rounds.confirmed(node.start_read(), 0, 10.0)
    assert node.answers == {1: 0, 2: 0}
    assert node.requests.count == 0


def test_queries_are_withdrawn_once_from_every_stage():
    node = Node(is_slow=True)
    node.requests.answer(wait_for_tea(0))
    for number in range(1, 4):
        node.requests.answer(ask(number))
    node.requests.answer_at(100, ask(4))
    node.start_read(ask(5))
    node.rounds.batcher.waiting.append(ask(6))
    withdrawn = [query.number for query in node.rounds.withdraw_all()]
    assert sorted([*withdrawn, *node.answers]) == [*range(7)]
    assert node.rounds.withdraw_all() == []


@pytest.mark.parametrize(("size", "weight"), [(REQUEST_BYTES - 1, 1), (REQUEST_BYTES, 2)])
def test_queries_of_every_stage_count_toward_the_limit_and_large_ones_by_size(size, weight):
    large = bytes(REQUEST_BYTES)
    has_room = []
    for max_pending in (4 * weight, 4 * weight + 1):
        node = Node(is_slow=True, max_pending=max_pending)
        while not node.requests.count:
            node.requests.answer(ask(0, large))
        node.requests.answer_at(100, ask(1, large))
        node.start_read(ask(2, large))
        node.rounds.batcher.waiting.append(ask(3, large))
        has_room.append(node.rounds.has_room(ask(4, bytes(size))))
    assert has_room == [False, True]


@pytest.mark.parametrize(("slot", "ends"), [(0, False), (1, True), (None, True)])
def test_a_held_poll_lasts_while_the_shared_reads_are_confirmed_and_applied(slot, ends):
    node = Node()
    node.requests.answer(wait_for_tea(1, MAX_POLL_TIMEOUT))
    node.requests.poll(WINDOW, 10.0)
    assert node.rounds.next_shared_read(WINDOW, 10.0) is None
    for _ in range(2):
        now = node.requests.due
        read = node.rounds.next_shared_read(WINDOW, now)
        if slot is not None:
            node.rounds.confirmed(read.number, slot, now)
        node.requests.poll(WINDOW, now)
    assert bool(node.out.replies) is ends
