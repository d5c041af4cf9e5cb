"""Snapshots that cannot be taken, changes that cannot finish, and nodes in the wrong cluster."""

import asyncio
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from etcd_cluster import run
from etcd_operator import ETCDCTL, Operator, needs_etcdctl
from paxos.log.events import MembersChanged
from paxos.runtime import Address, read_backup
from paxos_etcd.errors import Code
from paxos_etcd.first_start import Peer, _most_credible
from paxos_etcd.roster import numeric_id
from paxos_etcd.schema import messages
from test_members import ETCD_TIMING, ETCDCTL_TIMEOUT, add, in_cluster, join
from virtual_cluster import run_with_cluster


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_removal_is_in_effect_when_it_is_answered(role):
    async def test(cluster):
        removed = getattr(cluster, role).node.node_id
        others = [it.node.server for name, it in cluster.nodes.items() if name != removed]
        assert "header" in await cluster.leader("cluster/member/remove", ID=numeric_id(removed))
        assert any(removed not in server.node.log.voters for server in others)

    run_with_cluster(test, **ETCD_TIMING)


@in_cluster
async def test_etcdctl_hears_before_its_deadline_that_the_old_nodes_must_keep_running(cluster):
    leader = cluster.leader
    leader.node.server.watch(lambda it: isinstance(it, MembersChanged) and cluster.cut(leader))
    request = messages.MemberRequest(ID=numeric_id(cluster.follower.node.node_id))
    call = leader.grpc("/etcdserverpb.Cluster/MemberRemove", request)
    call.headers[b"grpc-timeout"] = b"4999876u"
    await asyncio.wait_for(call.task, ETCDCTL_TIMEOUT)
    assert b"old nodes must keep running" in call.trailers[b"grpc-message"]


@pytest.mark.parametrize("fault", ["no quorum", "not caught up", "learner"])
def test_a_snapshot_fails_with_a_code_that_etcdctl_does_not_retry(fault):
    async def test(cluster):
        asked = cluster.follower
        if fault == "no quorum":
            cluster.cut(asked)
        elif fault == "not caught up":
            asked.node.has_caught_up = False
        else:
            await add(cluster, isLearner=True)
            asked = await join(cluster)
        call = asked.grpc("/etcdserverpb.Maintenance/Snapshot", messages.Empty())
        await asyncio.wait_for(call.task, 6)
        assert int(call.trailers[b"grpc-status"]) == Code.FAILED_PRECONDITION
        assert b"paxos backup --data-dir" in call.trailers[b"grpc-message"]

    run_with_cluster(test, **ETCD_TIMING)


def save_snapshot(operator):
    endpoint = f"--endpoints={operator['infra0'].url}"
    return run(*ETCDCTL, endpoint, "snapshot", "save", "snapshot.db", cwd=operator.root)


@needs_etcdctl
def test_a_node_that_cannot_reach_its_advertised_address_sends_a_snapshot(tmp_path):
    with closing(Operator(tmp_path)) as operator:
        operator.start("infra0", f"--listen-peer-urls=http://{operator.new_address()}")
        operator.wait_for("infra0")
        status, output = save_snapshot(operator)
        assert status == 0, output
    assert read_backup(tmp_path / "snapshot.db").node_id == "infra0"


@needs_etcdctl
@pytest.mark.skipif(not Path("/dev/full").exists(), reason="needs /dev/full")
def test_etcdctl_reports_a_full_disk(tmp_path):
    fill = "import tempfile; tempfile.TemporaryFile = lambda mode, dir: open('/dev/full', mode)"
    (tmp_path / "sitecustomize.py").write_text(fill)
    with closing(Operator(tmp_path)) as operator:
        operator.start("infra0", variables={"PYTHONPATH": str(tmp_path)})
        operator.wait_for("infra0")
        status, output = save_snapshot(operator)
    assert status != 0
    assert "No space left" in output


def test_a_node_that_ran_alone_serves_nobody_while_it_is_set_to_join(tmp_path):
    with closing(Operator(tmp_path)) as operator:
        operator.start("infra2")
        operator.bootstrap(["infra0", "infra1"])
        operator.wait_for("infra2")
        operator["infra2"].put("origin", "smoke test")
        listed = operator.initial_cluster(["infra0", "infra1", "infra2"])
        operator.start("infra2", listed, "--initial-cluster-state=existing")
        said = operator.last_words("infra2")
        assert "cluster ID mismatch" in said
        assert "serves etcd clients" not in said

        operator.start("infra2")
        operator.wait_for("infra2")
        operator.start("infra0", listed, "--initial-cluster-state=existing")  # a real member
        operator.wait_for("infra0")


def test_a_foreign_node_with_a_longer_log_does_not_speak_for_the_listed_cluster():
    listed = {"A": Address("a", 1), "B": Address("b", 1)}
    ours = SimpleNamespace(chosen_below=5, members=[("A", "", "a:1"), ("B", "", "b:1")])
    theirs = SimpleNamespace(chosen_below=9, members=[("A", "", "x:1"), ("B", "", "b:1")])
    peers = [Peer("etcd", ours, "1"), Peer("etcd", theirs, "2")]
    assert _most_credible(peers, listed).status is ours
