"""What the nodes log about an election."""

from paxos.testing import LocalCluster


def test_a_new_leader_logs_that_it_leads_and_only_the_others_that_they_follow(caplog):
    caplog.set_level("INFO", "paxos.runtime")
    with LocalCluster() as cluster:
        cluster.sleep(1)
        leader = cluster.leader
    verbs = {}
    for line in caplog.messages:
        if " ballot " in line and line.endswith(f".{leader}"):
            verbs.setdefault(line[0], []).append(line.split()[1])
    assert verbs == {node: ["leads" if node == leader else "follows"] for node in "ABC"}
