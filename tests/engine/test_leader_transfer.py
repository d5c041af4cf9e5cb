"""Which members a stopping leader asks to take over, and for how long."""

from engine.cluster import TIMING, Cluster
from paxos.engine.leader_transfer import MAX_SUCCESSORS, LeaderTransfer
from paxos.heartbeat import NEVER
from paxos.log import LogMachine


def test_a_few_members_are_asked_in_turn_and_each_gets_one_election_timeout():
    cluster = Cluster("ABCDE")
    cluster.silent = {"D", "E"}
    cluster.elect()
    now = cluster.now
    machine = LogMachine(cluster["A"].node, now)
    transfer = LeaderTransfer(machine, connected="BCDE")
    transfer.begin(now, leads=True, stops=True)
    transfer.begin(now, leads=True, stops=True)  # a second signal changes nothing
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
