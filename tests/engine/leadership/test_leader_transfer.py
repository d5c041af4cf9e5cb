"""Which members a leader asks to take over, and for how long."""

from engine.service_cluster import TIMING, Cluster
from paxos._engine.events import ReportedUnreachable, StepDown
from paxos._engine.leadership.leader_transfer import MAX_SUCCESSORS, LeaderTransfer
from paxos.heartbeat import NEVER
from paxos.log import LogMachine


def test_a_few_members_are_asked_in_turn_and_each_gets_one_election_timeout():
    cluster = Cluster("ABCDE")
    cluster.silent = {"D", "E"}
    cluster.elect()
    now = cluster.now
    machine = LogMachine(cluster["A"].node, now)
    transfer = LeaderTransfer(machine, connected="BCDE")
    transfer.stop(now, leads=True)
    transfer.stop(now, leads=True)  # a second signal changes nothing
    asked = []
    for _ in range(MAX_SUCCESSORS):
        (request,) = machine.ready().send
        asked.append(request.recipient)
        assert not transfer.may_stop
        now += TIMING.window
        assert transfer.due == now
        transfer.ask_next(now, leads=True)
    assert len(set(asked)) == MAX_SUCCESSORS
    assert machine.ready().send == ()
    assert transfer.may_stop
    assert transfer.due == NEVER


def asked_by_hand_overs(times, unfit=()):
    """Return whom A asks at each multiple of the election timeout. B has stopped answering."""
    cluster = Cluster("ABCD").elect()
    cluster.silent = {"B"}
    cluster.run(TIMING.interval)
    machine = LogMachine(cluster["A"].node, cluster.now)
    transfer = LeaderTransfer(machine, connected="BCD")
    asked = []
    for time in times:
        has_asked = transfer.hand_over(cluster.now + 1.01 * time * TIMING.window, unfit)
        asked.append("".join(request.recipient for request in machine.ready().send))
        assert has_asked == bool(asked[-1])
    return asked


def test_a_hand_over_asks_the_best_member_that_it_has_not_tried():
    assert asked_by_hand_overs(range(5)) == ["C", "D", "B", "C", "D"]


def test_a_hand_over_asks_at_most_once_per_election_timeout():
    assert asked_by_hand_overs([0, 0, 0.9, 1]) == ["C", "", "", "D"]


def test_a_hand_over_never_asks_an_unfit_member():
    assert asked_by_hand_overs(range(2), unfit="BC") == ["D", "D"]
    assert asked_by_hand_overs(range(2), unfit="BCD") == ["", ""]


def leader_with_links_to(connected):
    cluster = Cluster().elect()
    machine = LogMachine(cluster["A"].node, cluster.now)
    return machine, LeaderTransfer(machine, connected)


def test_a_member_without_a_connection_is_not_asked():
    machine, transfer = leader_with_links_to("C")
    for now in 100, 200:
        transfer.hand_over(now)
    assert [request.recipient for request in machine.ready().send] == ["C", "C"]


def test_a_hand_over_does_not_disturb_the_transfer_of_a_stopping_leader():
    machine, transfer = leader_with_links_to("BC")
    transfer.stop(100, leads=True)
    assert not transfer.hand_over(100)
    assert len(machine.ready().send) == 1


def test_a_follower_may_stop_at_once():
    _, transfer = leader_with_links_to("BC")
    transfer.stop(100, leads=False)
    assert transfer.may_stop


def test_a_leader_that_has_handed_over_is_not_about_to_stop():
    cluster = Cluster().elect()
    cluster.give("A", StepDown())
    assert not cluster["A"].leads
    assert not cluster["A"].may_stop


def test_a_new_term_starts_with_the_best_member_again():
    cluster = Cluster().elect()
    for _ in range(2):
        cluster.give("A", StepDown())
        assert cluster["B"].leads
        cluster.run(TIMING.interval)
        cluster.give("B", ReportedUnreachable("A", -NEVER))
        cluster.run(2 * TIMING.window)
