"""Membership changes and health in virtual time: each answer is given only if it is true."""

import asyncio
from functools import partial

import pytest

from etcd_cluster import b64
from paxos.testing._virtual_network import HOST
from paxos_etcd import errors
from paxos_etcd.commands import Registration, Stage
from paxos_etcd.roster import MAX_REMOVED, Roster, numeric_id
from paxos_etcd.schema import messages
from virtual_cluster import run_with_cluster, until

A = numeric_id("A")
ETCDCTL_TIMEOUT = 5
ETCD_TIMING = {"interval": 0.1, "window": 1.0}


def url(port):
    return [f"http://{HOST}:{port}"]


async def add(cluster, port=4, **options):
    response = await cluster.leader("cluster/member/add", peerURLs=url(port), **options)
    return response.get("error") or response["member"]["ID"]


async def join(cluster, name="D", port=4):
    cluster.start(name, port)
    await until(lambda: name in cluster.nodes and not cluster.nodes[name].node.no_data_reason())
    return cluster.nodes[name]


async def members(cluster):
    return (await cluster.leader("cluster/member/list", linearizable=True))["members"]


def voters(cluster):
    return "".join(voter.node_id for voter in cluster.leader.node.roster.voters)


def in_cluster(test):
    return lambda: run_with_cluster(
        lambda cluster: asyncio.wait_for(test(cluster), 30), **ETCD_TIMING
    )


@in_cluster
async def test_a_mistake_gets_the_refusal_of_etcd_and_changes_nothing(cluster):
    learner = await add(cluster, isLearner=True)
    before = await members(cluster)
    mistakes = [
        ("add", {}, errors.BAD_MEMBER_URLS),
        ("add", {"peerURLs": ["host:1"]}, errors.BAD_MEMBER_URLS),
        ("add", {"peerURLs": ["http://0.0.0.0:1"]}, errors.BAD_MEMBER_URLS),
        ("add", {"peerURLs": url(5) + url(6)}, "one peer URL"),
        ("add", {"peerURLs": [f"https://{HOST}:5"]}, "one scheme"),
        ("add", {"peerURLs": url(1)}, errors.PEER_URL_EXISTS),
        ("add", {"peerURLs": url(4)}, errors.PEER_URL_EXISTS),
        ("add", {"peerURLs": url(5), "isLearner": True}, errors.TOO_MANY_LEARNERS),
        ("update", {"ID": A, "peerURLs": url(4)}, errors.PEER_URL_EXISTS),
        ("update", {"ID": 1, "peerURLs": url(5)}, errors.MEMBER_NOT_FOUND),
        ("remove", {"ID": 1}, errors.MEMBER_NOT_FOUND),
        ("promote", {"ID": 1}, errors.MEMBER_NOT_FOUND),
        ("promote", {"ID": A}, errors.NOT_LEARNER),
        ("promote", {"ID": learner}, errors.LEARNER_NOT_READY),
    ]
    for method, request, error in mistakes:
        assert error in (await cluster.follower(f"cluster/member/{method}", **request))["error"]
    transfer = "maintenance/transfer-leadership"
    assert (await cluster.follower(transfer, targetID=A))["error"] == errors.NOT_LEADER
    assert (await cluster.leader(transfer, targetID=learner))["error"] == errors.BAD_TRANSFEREE
    assert await members(cluster) == before


@in_cluster
async def test_no_change_that_needs_an_unreachable_member_succeeds(cluster):
    leader, lost = cluster.leader, cluster.follower
    cluster.cut(lost)
    assert await add(cluster) == errors.UNHEALTHY
    removal = await leader("cluster/member/remove", ID=leader.node.member_id)
    assert removal["error"] == errors.UNHEALTHY
    transfer = await leader("maintenance/transfer-leadership", targetID=lost.node.member_id)
    assert transfer["error"] == errors.TRANSFER_TIMED_OUT


@in_cluster
async def test_the_last_member_cannot_be_removed(cluster):
    for name in "CBA":
        response = await cluster.nodes["A"]("cluster/member/remove", ID=numeric_id(name))
    assert response["error"] == errors.NOT_ENOUGH_STARTED


@in_cluster
async def test_only_one_of_several_concurrent_additions_succeeds(cluster):
    nodes = enumerate(cluster.nodes.values(), 4)
    calls = [node("cluster/member/add", peerURLs=url(port)) for port, node in nodes]
    assert sum("member" in response for response in await asyncio.gather(*calls)) == 1


@in_cluster
async def test_a_new_member_serves_only_once_it_votes_under_its_announced_id(cluster):
    member_id = await add(cluster)
    assert (await members(cluster))[-1] == {"ID": member_id, "peerURLs": url(4)}
    new = await join(cluster)
    assert (voters(cluster), new.node.member_id) == ("ABCD", int(member_id))


@in_cluster
async def test_a_node_at_another_url_gets_no_vote_until_the_member_is_updated(cluster):
    member_id = await add(cluster, 5)
    cluster.start("D", 4)
    await asyncio.sleep(3)
    assert voters(cluster) == "ABC"
    await cluster.leader("cluster/member/update", ID=member_id, peerURLs=url(4))
    await until(lambda: voters(cluster) == "ABCD")


@in_cluster
async def test_a_learner_says_that_it_has_no_vote_until_it_is_promoted(cluster):
    member_id = await add(cluster, isLearner=True)
    learner = await join(cluster)
    await asyncio.sleep(2)
    assert (await learner("maintenance/status"))["isLearner"]
    assert learner.node.server.not_ready_reason()
    assert (await learner("kv/range", key=b64("health")))["error"] == errors.NOT_FOR_LEARNER
    assert "header" in await learner("kv/range", key=b64("health"), serializable=True)
    await cluster.leader("cluster/member/promote", ID=member_id)
    await until(lambda: not learner.node.server.not_ready_reason())
    assert "isLearner" not in await learner("maintenance/status")


@pytest.mark.parametrize("role", ["leader", "follower", "learner"])
@pytest.mark.parametrize(("last_step", "expected"), [("promote", "ABCD"), ("remove", "ABC")])
def test_every_member_command_works_through_any_endpoint(role, last_step, expected):
    async def test(cluster):
        learner_id = await add(cluster, isLearner=True)
        learner = await join(cluster)
        node = learner if role == "learner" else getattr(cluster, role)

        async def call(method, **request):
            async with asyncio.timeout(ETCDCTL_TIMEOUT):
                response = await node(f"cluster/member/{method}", **request)
            assert "error" not in response
            return response["members"]

        assert await call("update", ID=A, peerURLs=url(1)) == await members(cluster)
        other_id = await add(cluster, 5)
        assert (await call("list", linearizable=True))[-1]["ID"] == other_id
        assert (await call("update", ID=other_id, peerURLs=url(6)))[-1]["peerURLs"] == url(6)
        assert await call("remove", ID=other_id) == await call("list")
        assert await call("add", peerURLs=url(5)) == await members(cluster)
        assert await call(last_step, ID=learner_id) == await members(cluster)
        assert voters(cluster) == expected

    in_cluster(test)()


@in_cluster
async def test_an_isolated_learner_reports_no_success_for_the_cluster(cluster):
    member_id = await add(cluster, isLearner=True)
    learner = await join(cluster)
    cluster.cut(learner)
    assert (await learner("cluster/member/list", linearizable=True))["error"] == errors.TIMED_OUT
    assert (await learner("cluster/member/promote", ID=member_id))["error"] == errors.TIMED_OUT


@in_cluster
async def test_an_unreachable_learner_is_not_promoted(cluster):
    member_id = await add(cluster, isLearner=True)
    cluster.cut(await join(cluster))
    response = await cluster.leader("cluster/member/promote", ID=member_id)
    assert response.get("error") == errors.LEARNER_NOT_READY


@in_cluster
async def test_the_id_of_a_removed_member_never_names_its_successor(cluster):
    remove = partial(cluster.leader, "cluster/member/remove")
    old_id = await add(cluster, isLearner=True)
    await join(cluster)
    await remove(ID=old_id)
    await until(lambda: "D" not in cluster.nodes)
    await add(cluster)
    await join(cluster)
    assert (await remove(ID=old_id))["error"] == errors.MEMBER_NOT_FOUND


@pytest.mark.parametrize("delay", [0, 0.25, 0.3, 0.5, 0.52, 0.55, 0.6])
def test_a_member_that_is_removed_while_it_joins_does_not_stay(delay):
    async def test(cluster):
        member_id = await add(cluster)
        cluster.start("D", 4)
        await asyncio.sleep(delay)
        response = await cluster.leader("cluster/member/remove", ID=member_id)
        await asyncio.sleep(2)
        assert voters(cluster) == ("ABCD" if "error" in response else "ABC")

    run_with_cluster(test, **ETCD_TIMING)


@pytest.mark.parametrize("delay", [0.3, 0.52])
def test_a_member_joins_although_the_leader_is_lost_meanwhile(delay):
    async def test(cluster):
        await add(cluster)
        cluster.start("D", 4)
        await asyncio.sleep(delay)
        cluster.cut(cluster.leader)
        await until(lambda: "D" in cluster.nodes and cluster.nodes["D"].node.has_caught_up)
        assert "error" not in await cluster.nodes["D"]("kv/put", key=b64("key"))

    in_cluster(test)()


@pytest.mark.parametrize("delay", [0.005, 0.02])
def test_an_interrupted_removal_can_be_repeated_through_another_member(delay):
    async def test(cluster):
        member_id = await add(cluster)
        await join(cluster)
        leader, other = cluster.leader, cluster.follower
        call = leader.post("cluster/member/remove", ID=member_id)
        await asyncio.sleep(delay)
        call.task.cancel()
        cluster.cut(leader)
        await asyncio.sleep(4)
        response = await other("cluster/member/remove", ID=member_id)
        assert response.get("error") in (None, errors.MEMBER_NOT_FOUND)
        cluster.heal()
        await until(lambda: "D" not in cluster.nodes)
        assert [voter.node_id for voter in other.node.roster.voters] == [*"ABC"]

    in_cluster(test)()


@in_cluster
async def test_an_alarm_activates_only_the_version_that_it_needs(cluster):
    await cluster.leader("maintenance/alarm", action="ACTIVATE", alarm="NOSPACE")
    assert cluster.leader.node.store.active_version == 2


@in_cluster
async def test_an_isolated_node_reports_no_success_for_the_cluster(cluster):
    node = cluster.follower
    cluster.cut(node)
    await cluster.leader("kv/put", key=b64("key"))
    requests = {
        "kv/range": {"key": b64("health")},
        "kv/compaction": {"revision": 1},
        "cluster/member/list": {"linearizable": True},
        "cluster/member/update": {"ID": A, "peerURLs": url(1)},
        "maintenance/alarm": {"action": "DEACTIVATE", "alarm": "NOSPACE"},
    }
    responses = await asyncio.gather(*(node(path, **it) for path, it in requests.items()))
    assert {response.get("error") for response in responses} == {errors.TIMED_OUT}
    assert (await node("maintenance/status"))["errors"] == [errors.NO_LEADER]
    health = node.grpc("/grpc.health.v1.Health/Check", messages.HealthCheckRequest())
    await health.task
    kind = messages.HealthCheckResponse
    assert health.messages(kind) == [kind(status="NOT_SERVING")]


def test_the_records_of_removed_members_are_bounded():
    roster = Roster([], ())
    for number in range(2 * MAX_REMOVED):
        command = roster.settle(Registration(number, Stage.JOINING, "host:1"))
        roster = Roster([], command.registrations)
    assert len(roster.registrations) == MAX_REMOVED + 1
