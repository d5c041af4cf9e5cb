"""Many long polls on one node: holds, shared results, and the work of one step."""

from collections import Counter

import pytest
from msgspec.structs import replace

from engine.client.test_client import caller, members_are, sent_by
from paxos._engine.calls import long_poll, poll_timeouts
from paxos._engine.calls.long_poll import (
    MAX_EXTENDED_PER_CLIENT,
    MAX_REPLIES,
    LongPolls,
    Query,
    Topics,
    when_changed,
)
from paxos._engine.calls.poll_timeouts import MAX_POLL_TIMEOUT, PollTimeoutOffers
from paxos._engine.client.operations import PendingOperation
from paxos._engine.events import Outputs
from paxos._engine.pacing.budget import SLICE
from paxos._wire.rpc import Answered, Ask, Unchanged
from paxos.heartbeat import NEVER
from paxos.state_machine._calls.sessions import Outcome, Verdict

WINDOW = 0.3
SHORT = 1.5 * WINDOW
POLL = when_changed(b"tea", b"0")


def offered_poll_timeout(reply):
    assert isinstance(reply, Unchanged)
    return reply.offer


class Node(Topics):
    """`LongPolls` on a state in which every query returns the same value, at a given cost."""

    def __init__(self, cost=0.0):
        self.now = self.work = 0.0
        self.value = b"0"
        self.applied_below = 1
        self.read_point = 1
        self.urgent = set()
        self.asked = self.reads = 0
        self.cost = cost
        self.out = Outputs()
        self.polls = LongPolls(self.ask, self.out, lambda: self, lambda: self.work)

    def topics_of(self, query):
        return ["all"]

    def take_touched(self):
        return ["all"]

    def is_urgent(self, query):
        return query in self.urgent

    def ask(self, query):
        self.asked += 1
        self.work += self.cost
        return Answered(query.number, Outcome(None, 0, Verdict.ANSWERED, self.value))

    def begin(self, client, query=b"tea", hold=0.0):
        poll = replace(when_changed(query, self.value), timeout=hold)
        self.polls.begin(Query(client, 1, query, poll), poll, self.applied_below)

    def write(self, value):
        self.value = value
        self.applied_below += 1
        self.now += long_poll.DELAY

    def step(self):
        """Tick now, as the service does. Return the replies."""
        self.polls.budget.renew()
        if self.now >= self.polls.shared_read.due:
            self.reads += 1
            self.polls.start_shared_read(self.reads, self.applied_below, WINDOW, self.now)
            self.polls.shared_read.slot = self.read_point
        self.polls.poll(self.applied_below, WINDOW, self.now)
        replies, self.out.replies = self.out.replies, []
        return replies

    def next_replies(self):
        while not (replies := self.step()):
            assert self.polls.due < NEVER
            self.now = self.polls.due
        return replies

    def idle(self, queries, seconds):
        """Let clients poll again and again, with the holds on offer. Count their polls."""
        polls, start = Counter(), self.now
        while self.now < start + seconds:
            for client, reply in self.next_replies():
                polls[client] += 1
                self.begin(client, queries[client], offered_poll_timeout(reply))
        return polls


def node_with(queries, hold=0.0, cost=0.0):
    node = Node(cost)
    for client, query in enumerate(queries):
        node.begin(client, query, hold)
    return node


def test_a_node_with_few_polls_offers_no_long_poll():
    node = node_with([b"tea"] * 40)
    assert {offered_poll_timeout(reply) for _, reply in node.next_replies()} == {0}


@pytest.mark.parametrize(("polls", "hold"), [(49, 0.0), (50, 1.0), (10_000, MAX_POLL_TIMEOUT)])
def test_a_hold_is_offered_once_it_saves_every_other_poll(polls, hold):
    assert poll_timeouts.timeout_to_offer(polls, short_poll=0.5) == hold


@pytest.mark.parametrize("clients", [100, 300, 1000])
def test_the_rate_of_idle_polls_stays_low(clients):
    queries = [b"tea"] * clients
    node = node_with(queries)
    node.idle(queries, 5)
    start = node.now
    rate = node.idle(queries, 14).total() / (node.now - start)
    assert rate < 1.2 * max(1 / poll_timeouts.TIMEOUT_PER_POLL, clients / MAX_POLL_TIMEOUT) + 10


def test_urgent_polls_stay_short_beside_many_others():
    queries = [b"next holder", *[b"tea"] * 400]
    node = Node()
    node.urgent.add(b"next holder")
    for client, query in enumerate(queries):
        node.begin(client, query)
    assert node.idle(queries, 20 * SHORT)[0] >= 19


def test_urgent_and_other_polls_are_counted_separately_for_their_holds():
    node = Node()
    node.urgent.add(b"next holder")
    for _ in range(2):
        for client, query in enumerate([b"next holder", b"tea"] * 50 + [b"tea"] * 10):
            node.begin(client, query)
        holds = [offered_poll_timeout(reply) for _, reply in node.next_replies()[:4]]
        expected = [polls * poll_timeouts.TIMEOUT_PER_POLL for polls in (50, 60, 49, 59)]
        assert holds == pytest.approx(expected, abs=0.002)


def test_holds_are_offered_again_to_polls_that_begin_after_a_failed_read():
    node = node_with([b"tea"], MAX_POLL_TIMEOUT)
    node.read_point = None
    node.next_replies()
    for client in range(100):
        node.begin(client)
    assert offered_poll_timeout(node.next_replies()[0][1]) > 0


def test_a_long_poll_ends_when_it_becomes_urgent():
    node = node_with([b"tea"], hold=MAX_POLL_TIMEOUT)
    node.step()
    node.urgent.add(b"tea")
    node.write(node.value)
    ((_, reply),) = node.step()
    assert reply == Unchanged(1, offer=0.0)


@pytest.mark.parametrize("hold", [1.0, 3.3, MAX_POLL_TIMEOUT, 60.0])
def test_a_poll_is_answered_shortly_before_its_hold_time_expires(hold):
    node = node_with([b"tea"], hold)
    node.next_replies()
    assert min(hold, MAX_POLL_TIMEOUT) - SHORT <= node.now <= min(hold, MAX_POLL_TIMEOUT)


def test_holds_that_begin_at_about_the_same_time_end_together():
    node = node_with([b"tea"], hold=4.2 * SHORT)
    node.step()
    node.now += SHORT / 2
    node.begin("later", hold=4.2 * SHORT)
    assert len(node.next_replies()) == 2


def test_a_held_poll_reports_a_change_immediately():
    node = node_with([b"tea"], MAX_POLL_TIMEOUT)
    node.step()
    node.write(b"1")
    ((_, reply),) = node.step()
    assert reply.outcome.answer == b"1"


@pytest.mark.parametrize("read_point", [None, 2], ids=["unconfirmed", "not applied"])
def test_all_long_polls_end_when_the_shared_read_fails(read_point):
    node = node_with([b"tea"] * 100, MAX_POLL_TIMEOUT)
    node.read_point = read_point
    assert len(node.next_replies()) == 100
    assert node.now == pytest.approx(2 * SHORT)


def test_long_polls_end_while_the_replica_cannot_be_queried():
    node = node_with([b"tea"], MAX_POLL_TIMEOUT)
    node.step()
    node.write(b"1")
    asked = node.asked
    node.polls.poll(node.applied_below, WINDOW, MAX_POLL_TIMEOUT, may_query=False)
    assert (len(node.out.replies), node.asked) == (1, asked)


def test_a_node_reads_only_while_it_holds_polls():
    node = node_with([b"tea"], hold=2.0)
    node.next_replies()
    reads = node.reads
    node.begin(0)
    node.idle([b"tea"], 5)
    assert node.reads == reads > 0


def test_one_client_gets_a_limited_number_of_long_polls():
    node = Node()
    for _ in range(MAX_EXTENDED_PER_CLIENT + 10):
        node.begin("a client", hold=MAX_POLL_TIMEOUT)
    assert len(node.next_replies()) == 10
    assert node.now == SHORT


def test_identical_polls_share_one_result():
    node = node_with([b"tea"] * 1000)
    node.write(b"1")
    while node.polls.due < NEVER or node.asked == 1:
        node.step()
    assert node.asked == 2


def test_shared_results_take_limited_memory(monkeypatch):
    monkeypatch.setattr(long_poll, "MAX_SHARED_BYTES", 1000)
    node = node_with([b"%d" % number for number in range(10)] * 2)
    assert node.asked == 20


@pytest.mark.parametrize("value", [b"0", b"1"], ids=["expiring", "changed"])
def test_one_step_answers_a_limited_number_of_polls(value):
    node = node_with([b"tea"] * 1000)
    node.step()
    node.write(value)
    sizes = [len(node.next_replies())]
    now = node.now
    while node.polls.due == now:
        sizes.append(len(node.step()))
    assert (max(sizes), sum(sizes)) == (MAX_REPLIES, 1000)


@pytest.mark.parametrize("value", [b"0", b"1"], ids=["unchanged", "changed"])
def test_one_step_reruns_queries_for_a_limited_time(value):
    node = node_with([b"%d" % number for number in range(100)], cost=SLICE / 4)
    node.write(value)
    node.asked = 0
    while node.asked < 100:
        before = node.asked
        node.step()
        assert 0 < node.asked - before <= 5
        assert node.asked == 100 or node.polls.due == node.now


# The client.


def poll_of(client, now, timeout=10.0):
    client.begin(PendingOperation(POLL, changes=False, timeout=timeout))
    (call,) = sent_by(client, now)
    return call


def client_with_offer(offer):
    client = caller()
    client.heard(Unchanged(poll_of(client, 0.0).number, offer), 0.0)
    return client


def test_a_poll_without_an_offer_is_short():
    assert poll_of(client_with_offer(0.0), 0.0).timeout == 0


@pytest.mark.parametrize(("timeout", "hold"), [(2.0, 1.7), (10.0, 5.0), (NEVER, 5.0)])
def test_a_client_requests_the_offered_hold_time_within_its_timeout(timeout, hold):
    client = client_with_offer(5.0)
    assert poll_of(client, 0.0, timeout).timeout == hold


def test_a_client_tolerates_silence_during_a_long_poll():
    client = client_with_offer(5.0)
    poll_of(client, 0.0)
    assert client.deadline >= 5.0


def test_a_status_reply_does_not_cut_a_long_poll_short():
    client = client_with_offer(5.0)
    poll_of(client, 0.0)
    client.receiving(0.1)
    client.heard(replace(members_are(A="A"), leads=True), 0.1)
    assert client.deadline >= 5.0


def test_a_long_poll_does_not_delay_the_timeout_of_another_call():
    client = client_with_offer(5.0)
    poll_of(client, 0.0)
    client.begin(PendingOperation(Ask(0, b"tea", False), changes=False))
    client.ready(1.0)
    assert client.deadline <= 4.0


def test_a_poll_that_is_retried_on_another_node_is_short():
    client = client_with_offer(5.0)
    poll_of(client, 0.0)
    client.lost(0.0)
    assert client.ready(1.0).connect == "B"
    client.connected()
    assert [call.timeout for call in sent_by(client, 1.0)] == [0]


def test_a_client_remembers_a_limited_number_of_long_poll_offers(monkeypatch):
    monkeypatch.setattr(poll_timeouts, "MAX_OFFERS", 2)
    offers = PollTimeoutOffers()
    polls = [when_changed(query, None) for query in (b"a", b"b", b"c")]
    for poll in polls:
        offers.add(poll, 1.0)
    assert [offers.take(poll, NEVER) for poll in polls] == [0, 1, 1]


def test_a_shared_result_does_not_hide_a_partially_applied_entry():
    node = Node()
    node.begin("watcher")
    node.value = b"1"  # the next entry has begun, so `applied_below` is unchanged
    node.step()
    assert not node.polls.withdraw()


def test_a_node_whose_shared_read_has_failed_offers_no_long_poll():
    node = Node()
    for client in range(100):
        node.begin(client, hold=MAX_POLL_TIMEOUT)
    node.step()
    for number in range(2):
        node.polls.start_shared_read(number, node.applied_below, WINDOW, node.now)
    node.polls.poll(node.applied_below, WINDOW, node.now)
    assert {offered_poll_timeout(reply) for _, reply in node.out.replies} == {0.0}


def test_a_client_does_not_ask_for_a_hold_once_its_timeout_is_over():
    assert poll_of(client_with_offer(5.0), 0.0, timeout=-1.0).timeout == 0
