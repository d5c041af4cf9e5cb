"""How long a node waits for a confirmation of its replay, and what it does meanwhile."""

from functools import partial
from types import SimpleNamespace

import pytest

from divergence.test_replay_check import with_wrong_follower
from divergence.tills import PAY, Book, FailingTill, RejectingBook, SkimmingTill, Till
from paxos import Timing
from paxos._engine.divergence.probation import PROBATION_TIME
from paxos._engine.events import StepDown
from paxos._engine.replication.catch_up import COPY_TIMEOUT
from paxos.runtime._monitors.probation_driver import ProbationDriver


class Probation:
    """The world of a `ProbationDriver`, for a node on a bench."""

    def __init__(self, node):
        self.refusal = None
        self.now = node.now
        self.feed = node.feed
        self.background = self
        self.election_warnings = self
        self._node = node
        self._scheduled = []
        node.node.heartbeats = SimpleNamespace(timing=Timing())
        ProbationDriver(self, node, node, node.monitor)

    def call_later(self, delay, callback):
        self._scheduled.append(callback)
        self._node.call_at(self.now() + delay, partial(self._run, callback))

    def _run(self, callback):
        self._scheduled.remove(callback)
        callback()

    def is_scheduled(self, callback):
        return callback in self._scheduled

    def excuse(self):
        pass

    def fail(self, error):
        self.refusal = str(error)


def rewriting(bench, node_ids):
    """C replays a call with an edit, which none of the nodes that run can confirm."""
    bench.start(node_ids, Till)
    bench.call(PAY)
    return bench.start("C", FailingTill)


def test_a_node_waits_for_an_absent_member_but_not_forever(bench):
    probation = Probation(rewriting(bench, "AC"))
    bench.wait(PROBATION_TIME - 0.1)
    assert probation.refusal is None
    bench.wait(0.2)
    assert "would rewrite history" in probation.refusal


def test_a_node_gives_up_once_it_differs_from_all_members(bench):
    probation = Probation(rewriting(bench, "ABC"))
    bench.wait(PROBATION_TIME / 2)
    assert "would rewrite history" in probation.refusal


def test_a_waiting_node_does_not_keep_the_leadership(bench):
    node = rewriting(bench, "AC")
    Probation(node)
    bench.wait(0.1)
    assert node.inputs == []
    bench.elect("C")
    bench.wait(0.1)
    assert StepDown() in node.inputs


def test_a_snapshot_from_a_peer_ends_the_wait(bench):
    node = rewriting(bench, "AC")
    probation = Probation(node)
    node.install_from("A")
    bench.wait(2 * PROBATION_TIME)
    assert probation.refusal is None


def test_a_rewrite_that_is_found_after_the_start_is_confirmed_too(bench):
    node = with_wrong_follower(bench, Till, SkimmingTill, PAY, leader="A")
    bench.start("C", Till, known_below=0)
    probation = Probation(node)
    node.catch_up()
    bench.wait()
    assert (probation.refusal, node.doubts) == (None, set())


@pytest.mark.parametrize("seconds_before", [0, 5], ids=["no witness yet", "a witness"])
def test_a_node_that_has_answered_gives_up_at_once(bench, seconds_before):
    bench.start("C", Till)
    node = with_wrong_follower(bench, Till, SkimmingTill, PAY, leader="C")
    bench.start("C", Till)
    bench.wait(seconds_before)
    probation = Probation(node)
    bench.wait(0)
    assert "would rewrite history" in probation.refusal


def test_an_outvoted_database_may_wait_for_as_long_as_a_copy_takes(bench):
    node = with_wrong_follower(bench, Book, RejectingBook, PAY, leader="A")
    bench.call(PAY)
    bench.wait(0.5)
    node.kill()
    node.start(Book)
    probation = Probation(node)
    bench.wait(min(COPY_TIMEOUT, PROBATION_TIME + 1))
    assert probation.refusal is None
    node.install_from("B")
    bench.wait(0)
    assert node.doubts == set()
