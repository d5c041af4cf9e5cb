"""Which long polls a change reruns, when, and in which order."""

import pytest

from engine.calls.test_poll_timeouts import SHORT, WINDOW
from paxos._engine.calls import long_poll
from paxos._engine.calls.long_poll import (
    DELAY,
    MAX_REPLIES,
    MAX_TOUCHED,
    LongPolls,
    Query,
    Topics,
    Touched,
    when_changed,
)
from paxos._engine.events import Outputs
from paxos._wire.rpc import Answered, Unchanged
from paxos.heartbeat import NEVER
from paxos.state_machine._calls.sessions import Outcome, Verdict


class Shelf(Topics):
    """`LongPolls` on a dict. A query is a list of keys, and each key is a topic."""

    def __init__(self):
        self.values = {}
        self.verdict = Verdict.ANSWERED
        self.touched = Touched()
        self.touched.take()
        self.applied_below = 0
        self.asked = []
        self.out = Outputs()
        self.polls = LongPolls(self.ask, self.out, lambda: self)

    def topics_of(self, query):
        return None if query == b"*" else query.decode().split()

    def take_touched(self):
        return self.touched.take()

    def answer_to(self, query):
        return b"".join(self.values.get(key, b"") for key in query.decode().split())

    def ask(self, query):
        self.asked.append(query.payload)
        return Answered(query.number, Outcome(None, 0, self.verdict, self.answer_to(query.payload)))

    def watch(self, *queries):
        for number, query in enumerate(queries):
            poll = when_changed(query, self.answer_to(query))
            self.polls.begin(Query(query, number, query, poll), poll, self.applied_below)

    def write(self, *keys, value=b""):
        """Apply an entry. By default, it touches the keys without changing their values."""
        self.applied_below += 1
        for key in keys:
            self.values[key] = value
            self.touched.add(key)

    def step(self, now):
        """Return the queries that run at this time."""
        self.asked = []
        self.polls.poll(self.applied_below, WINDOW, now)
        return self.asked


def test_an_entry_reruns_the_queries_of_its_topics_and_those_without_topics():
    shelf = Shelf()
    shelf.watch(b"tea", b"milk", b"*", b"tea milk tea")
    shelf.write("tea", "unwatched")
    assert shelf.step(0.0) == [b"*", b"tea", b"tea milk tea"]


def test_an_entry_with_unknown_effects_reruns_all_queries():
    shelf = Shelf()
    shelf.watch(b"tea", b"milk")
    shelf.write()
    shelf.touched.add_all()
    assert shelf.step(0.0) == [b"tea", b"milk"]


def test_a_poll_on_several_changed_topics_is_answered_once():
    shelf = Shelf()
    shelf.watch(b"tea milk tea", b"sugar")
    shelf.write("tea", "milk", value=b"1")
    shelf.step(0.0)
    changed = Outcome(None, 0, Verdict.ANSWERED, b"111")
    assert shelf.out.replies == [(b"tea milk tea", Answered(0, changed))]


def test_a_topic_that_changes_again_is_rerun_after_a_delay_for_each_of_its_polls():
    shelf = Shelf()
    shelf.watch(*[b"tea"] * 4, *[b"milk"] * 2)
    for now in (0.0, 0.1):
        shelf.write("tea", "milk")
        assert shelf.step(now) == [b"tea", b"milk"]
        for _ in range(2):
            shelf.write("tea", "milk")
            assert shelf.step(now) == []
        for query, polls in (b"milk", 2), (b"tea", 4):
            assert shelf.polls.due == now + polls * DELAY
            assert shelf.step(shelf.polls.due) == [query]
        assert shelf.polls.due == SHORT


def test_a_poll_that_times_out_while_it_waits_to_be_rerun_is_answered_once():
    shelf = Shelf()
    shelf.watch(*[b"tea"] * (2 * MAX_REPLIES + 1))
    shelf.step(0.0)
    shelf.write("tea", value=b"1")
    shelf.step(SHORT)
    shelf.step(SHORT)
    assert [reply.number for _, reply in shelf.out.replies] == [*range(2 * MAX_REPLIES + 1)]


def test_one_step_reports_a_change_to_the_oldest_polls_up_to_a_limit():
    shelf = Shelf()
    shelf.watch(*[b"tea"] * (MAX_REPLIES + 1))
    shelf.write("tea", value=b"1")
    shelf.step(0.0)
    assert [reply.number for _, reply in shelf.out.replies] == [*range(MAX_REPLIES)]
    assert shelf.polls.due == 0.0


def test_an_answered_poll_does_not_delay_the_timeout_of_a_later_one():
    shelf = Shelf()
    shelf.watch(b"tea", b"milk")
    shelf.step(0.0)
    shelf.write("tea", value=b"1")
    shelf.step(SHORT)
    assert shelf.out.replies[1:] == [(b"milk", Unchanged(1))]
    assert shelf.polls.due == NEVER


def test_a_change_causes_no_ticks_while_the_replica_cannot_be_queried():
    shelf = Shelf()
    shelf.watch(b"tea")
    for _ in range(2):
        shelf.write("tea")
        shelf.step(0.0)
    shelf.polls.poll(shelf.applied_below, WINDOW, 0.1, may_query=False)
    assert shelf.polls.due == SHORT


def test_a_new_poll_does_not_get_the_shared_result_of_an_earlier_state():
    shelf = Shelf()
    shelf.watch(b"tea")
    shelf.write("tea", value=b"1")
    poll = when_changed(b"tea", None)
    shelf.polls.begin(Query("late", 7, b"tea", poll), poll, shelf.applied_below)
    ((_, reply),) = shelf.out.replies
    assert (reply.number, reply.outcome.answer) == (7, b"1")


def test_an_error_is_reported_even_if_its_text_equals_the_known_result():
    shelf = Shelf()
    shelf.verdict = Verdict.REJECTED
    shelf.watch(b"tea")
    ((_, reply),) = shelf.out.replies
    assert reply.outcome.verdict is Verdict.REJECTED


def test_a_large_result_counts_toward_the_limit_on_shared_results(monkeypatch):
    monkeypatch.setattr(long_poll, "MAX_SHARED_BYTES", 1000)
    shelf = Shelf()
    shelf.write("large", value=bytes(1000))
    shelf.watch(b"small", b"small", b"large", b"small", b"small")
    assert shelf.asked == [b"small", b"large", b"small"]


def test_a_query_is_not_urgent_by_default():
    assert not Shelf().is_urgent(b"tea")


@pytest.mark.parametrize(
    ("count", "topics"), [(MAX_TOUCHED, [*range(MAX_TOUCHED)]), (MAX_TOUCHED + 2, None)]
)
def test_too_many_changed_topics_count_as_all(count, topics):
    touched = Touched()
    assert touched.take() is None  # nothing is known about the time before the first call
    for topic in range(count):
        touched.add(topic)
    assert touched.take() == topics
    assert touched.take() == []
