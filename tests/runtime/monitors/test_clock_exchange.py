"""When a node reports its wall clock, and when it warns that a clock or the log is ahead."""

from types import SimpleNamespace

import pytest

from engine.service_cluster import Cluster
from paxos._engine.leadership.wall_clocks import MAX_SKEW, WallClocks
from paxos.objects import with_objects
from paxos.runtime._monitors.clock_exchange import REPORT_INTERVAL, ClockExchange
from paxos.state_machine import Timers
from support.ledger import Ledger

RIGHT = 2e9
HOUR = 3600


class TimedLedger(Ledger):
    timers: Timers


class Node:
    """Node A of three, with the reports of its peers. Its monotonic clock stands still."""

    def __init__(self, own=RIGHT, peers=(RIGHT, RIGHT), recorded=0.0, make=TimedLedger):
        self.own = own
        self.reports = []
        clocks = WallClocks(lambda: self.own)
        for peer, time in zip("BC", peers, strict=False):
            clocks.record(peer, WallClocks(lambda time=time: time).report(), now=0.0)
        service = Cluster(make=with_objects(make))["A"]
        service.replica.machine.objects.unix_time = int(1000 * recorded)
        links = SimpleNamespace(send_to_all=self.reports.append)
        self.exchange = ClockExchange(SimpleNamespace(now=float, peers=links), service, clocks)

    def tick_at(self, *times):
        for time in times:
            self.own = time
            self.exchange.tick()


@pytest.mark.parametrize(
    ("step", "reports"), [(0, 1), (REPORT_INTERVAL - 1, 1), (REPORT_INTERVAL, 2), (-1, 2)]
)
def test_a_clock_is_reported_regularly_and_after_a_jump(step, reports):
    node = Node()
    node.tick_at(RIGHT, RIGHT + step)
    assert len(node.reports) == reports


def test_a_node_without_timers_of_its_own_reports_its_clock_for_the_objects(caplog):
    node = Node(make=Ledger)
    node.tick_at(RIGHT + HOUR)
    assert (len(node.reports), len(caplog.messages)) == (1, 1)


@pytest.mark.parametrize(
    ("skews", "warnings"),
    [([0, MAX_SKEW, -HOUR], 0), ([HOUR, HOUR], 1), ([HOUR, 0, MAX_SKEW + 1], 2)],
)
def test_a_node_warns_once_each_time_that_its_clock_gets_ahead(skews, warnings, caplog):
    Node().tick_at(*(RIGHT + skew for skew in skews))
    assert len(caplog.messages) == warnings


@pytest.mark.parametrize(("recorded", "time"), [(RIGHT - HOUR, RIGHT - HOUR), (RIGHT, RIGHT)])
def test_the_log_decides_between_two_clocks(recorded, time):
    node = Node(peers=[RIGHT - HOUR], recorded=recorded)
    assert node.exchange.time_to_record() == time


@pytest.mark.parametrize(
    ("lead", "reported"), [(-HOUR, 0), (2 * MAX_SKEW, 0), (2 * MAX_SKEW + 1, 2 * MAX_SKEW + 1)]
)
def test_the_log_is_ahead_only_if_no_tolerated_skew_explains_its_time(lead, reported):
    node = Node(own=RIGHT - HOUR, recorded=RIGHT + lead)
    assert node.exchange.time_ahead() == reported


def test_the_log_is_not_ahead_of_a_node_without_a_clock():
    assert Node(own=0.0, peers=[], recorded=RIGHT).exchange.time_ahead() == 0
