"""Single procedures on the simulated site, for outcomes that the sequences do not check."""

import asyncio
import shutil
from dataclasses import replace
from itertools import permutations

import pytest

from operations.sequences import run_procedure
from paxos import Quorums, durable
from paxos._engine.peers.succession import is_predecessor
from paxos.durable.errors import ForeignError
from paxos.runtime import LogClient, RefusedError, create_store, read_membership, restore
from paxos.runtime._bootstrap import first_start
from paxos.runtime._client.discovery import cluster_expecting
from paxos.state_machine._classes.key_values import KeyValues
from support.early_start import starting_with_a_quorum


async def found(operator, names):
    operator.members = [operator.site.new_node(name, port) for port, name in enumerate(names, 1)]
    for node in operator.members:
        operator.start(node, operator.settings())
    await operator.check_available()
    for node in operator.members:
        await operator.check_replica(node)
    return operator.members


async def rebuild(operator, node, port):
    operator.site.kill(node)
    await operator.leave(node)
    await operator.join(operator.site.new_node(node.name, port))


def test_an_old_directory_whose_id_was_reused_stops_and_says_what_to_do(caplog):
    async def procedure(operator):
        *_, old = await found(operator, "ABC")
        await rebuild(operator, old, port=4)
        operator.start(old, old.settings)
        await operator.site.until(lambda: old.process.was_removed, "the old C stops")

    run_procedure(procedure)
    assert "C was removed, and another node has joined under its ID" in caplog.text


@pytest.mark.long
@pytest.mark.parametrize("order", [*permutations(range(3))], ids=str)
def test_all_non_members_that_run_under_one_id_hear_from_the_cluster(order):
    async def procedure(operator):
        site = operator.site
        *_, unaware = await found(operator, "ABC")
        await rebuild(operator, unaware, port=4)
        aware = operator.members[-1]
        await operator.leave(aware)
        await site.until(lambda: not aware.is_running, "the second C stops")
        empty = site.new_node("C", 5)
        for index in order:
            node = (unaware, aware, empty)[index]
            operator.start(node, operator.settings(node))
            await asyncio.sleep(0.5)
        await site.until(lambda: unaware.process.was_removed, "the first C stops")
        await operator.check_available()
        await operator.check_replica(aware)
        await operator.check_replica(empty)

    run_procedure(procedure)


@pytest.mark.long
@starting_with_a_quorum()
def test_a_link_to_an_old_directory_moves_to_the_member_when_that_connects():
    async def procedure(operator):
        site = operator.site
        operator.members = [site.new_node(name, port) for port, name in enumerate("ABC", 1)]
        a, b, old = operator.members
        first_settings = operator.settings()
        for node in operator.members:
            create_store(first_settings, node.name, node.path)
        for node in (a, b):
            operator.start(node, first_settings)
        await operator.check_available()
        await rebuild(operator, old, port=4)
        new = operator.members[-1]
        await operator.check_replica(a)
        site.kill(new)
        operator.start(old, first_settings)  # it never ran, so it cannot recognize its cluster
        operator.start(a, first_settings)
        await asyncio.sleep(3)
        site.kill(b)
        operator.start(new, new.settings)
        await operator.check_available()
        await operator.check_replica(new)

    run_procedure(procedure)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_a_joining_node_stays_connected_to_a_member_whose_old_directory_runs(seed):
    async def procedure(operator):
        site = operator.site
        a, b, old = await found(operator, "ABC")
        site.kill(old)
        for _ in range(5):  # so that the old C has only some of the entries that list it
            await operator.check_available()
        await rebuild(operator, old, port=4)
        for node in (a, b):
            await operator.leave(node)
            await site.until(lambda node=node: not node.is_running, f"{node} stops")
        operator.start(old, old.settings)  # nobody is left who could tell it of its removal
        await site.until(lambda: old.server, "the old C serves")
        new = operator.members[-1]
        assert is_predecessor(old.server.status(), new.server.node.log)
        assert not is_predecessor(new.server.status(), old.server.node.log)
        await operator.join(site.new_node("A", a.port))  # the old C keeps calling there
        await operator.check_available()

    run_procedure(procedure, seed)


@pytest.mark.long
def test_a_member_that_missed_a_rebuild_catches_up_from_the_rebuilt_node_alone():
    async def procedure(operator):
        a, b, c, d, e = await found(operator, "ABCDE")
        operator.site.kill(a)
        await rebuild(operator, e, e.port)
        await operator.check_available()
        await operator.check_replica(operator.members[-1])
        for node in (b, c, d):
            operator.site.kill(node)
        operator.start(a, a.settings)
        await asyncio.sleep(3)
        assert a.server.status().members == operator.members[-1].server.status().members

    run_procedure(procedure)


@pytest.mark.long
@pytest.mark.parametrize("has_caught_up", [False, True])
@starting_with_a_quorum()
def test_a_member_that_never_met_a_node_does_not_count_its_successor_for_it(has_caught_up):
    async def procedure(operator):
        site = operator.site
        operator.members = [site.new_node(name, port) for port, name in enumerate("ABC", 1)]
        a, b, c = operator.members
        for node in operator.members:
            create_store(operator.settings(), node.name, node.path)
        for node in (a, b):
            operator.start(node, operator.settings())
        await operator.check_available()
        site.kill(b)
        operator.start(c, operator.settings())
        d = site.new_node("D", 4)
        await operator.join(d)
        await operator.leave(c)
        new_c = site.new_node("C", c.port)
        if has_caught_up:
            await operator.join(new_c)
            # B is down, so this write needs C's vote, which makes C's membership durable.
            await operator.check_available()
        site.kill(a)
        site.kill(d)
        operator.start(new_c, operator.settings(new_c))
        operator.start(b, b.settings)
        await asyncio.sleep(3)
        site.check()
        assert not b.server.leader
        assert ("D" in b.server.node.log.voters) is has_caught_up

    run_procedure(procedure)


def test_a_wiped_node_that_bootstraps_alone_refuses_writes_once_its_old_peer_connects():
    async def procedure(operator):
        (a,) = await found(operator, "A")
        await operator.join(operator.site.new_node("B", 2))
        operator.start(operator.site.new_node("A", a.port), a.settings)
        await asyncio.sleep(2)
        async with LogClient(a.settings) as client:
            await client.call(KeyValues.put.call("key", ""))

    with pytest.raises(RefusedError, match="this is a second cluster"):
        run_procedure(procedure)


@pytest.mark.long
@pytest.mark.parametrize("moves", range(4))
def test_a_wiped_member_notices_its_cluster_however_often_it_has_moved(moves):
    async def procedure(operator):
        _, b = await found(operator, "AB")
        for _ in range(moves):
            await operator.site.stop(b)
            b.port += 1
            operator.start(b, operator.settings())
            await operator._change(operator.members, move=[str(b)])
        operator.site.kill(b)
        for _ in range(20):
            await asyncio.sleep(operator.rng.uniform(0, 3))
            assert await cluster_expecting(b.settings, "B") == "site"

    run_procedure(procedure)


@pytest.mark.parametrize("setting", ["nodes", "quorum sizes"])
def test_settings_that_contradict_the_log_are_ignored_with_a_warning(setting, caplog):
    async def procedure(operator):
        a, _ = await found(operator, "AB")
        wrong = operator.site.settings("site", [a])
        if setting == "quorum sizes":
            quorums = Quorums.weighted({"A": 1, "B": 1}, phase1=2, phase2=1)
            wrong = replace(a.settings, quorums=quorums)
        operator.start(a, wrong)
        await operator.check_replica(a)
        assert a.server.node.log.quorums == Quorums.majority("AB")

    run_procedure(procedure)
    assert f"A ignores the {setting} in its settings" in caplog.text


def test_a_joining_node_refuses_the_directory_of_another_node():
    async def procedure(operator):
        (a,) = await found(operator, "A")
        await operator.site.stop(a)
        b = replace(a, name="B", port=2)
        operator.start(b, operator.settings(b))
        await operator.expect_refusal(b, "belongs to node A, not B")

    run_procedure(procedure)


def test_a_directory_of_another_cluster_is_refused_with_the_remedies():
    async def procedure(operator):
        (a,) = await found(operator, "A")
        operator.start(a, replace(a.settings, name="other"))
        await asyncio.sleep(1)

    with pytest.raises(ForeignError, match=r"Correct the cluster name.*empty data dir"):
        run_procedure(procedure)


def test_a_directory_that_was_restored_without_members_keeps_those_of_its_first_start():
    async def procedure(operator):
        await found(operator, "A")
        await operator.back_up()
        site = operator.site
        b = site.new_node("B", 2)
        settings = site.settings("new", [b, site.new_node("C", 3)])
        assert read_membership(b.path) is None
        restore(operator.backup[0], settings, "B", b.path)
        record = replace(first_start.inspect_bootstrap(b.path), initial_members=())
        with durable.open(b.path / first_start.BOOTSTRAP_DIR) as store:
            store.save(first_start._encode(record))  # as 0.5.0 wrote it
        operator.start(b, settings)
        await asyncio.sleep(0.1)
        operator.start(b, site.settings("new", [b]))
        await operator.expect_refusal(b, "restored for the members B and C")
        assert list(read_membership(b.path).members) == ["B", "C"]

    run_procedure(procedure)


async def check_that_b_detects(operator, b, c, copy):
    c.path = copy
    for node in (b, c):
        operator.start(node, node.settings)
    await asyncio.sleep(1)
    assert c.server._service.is_outdated


@pytest.mark.long
@pytest.mark.parametrize("order", [*permutations("ABC"), ("ABC",)], ids="-".join)
def test_a_copy_from_just_before_a_clean_stop_is_detected_in_any_order_of_stops(order):
    async def procedure(operator):
        site = operator.site
        _, b, c = await found(operator, "ABC")
        await asyncio.sleep(1)
        copy = shutil.copytree(c.path, site.new_path())
        await operator.check_available()
        await operator.check_replica(c)
        await asyncio.sleep(0.002)
        for names in order:
            await asyncio.gather(*[site.stop(it) for it in operator.members if it.name in names])
        await check_that_b_detects(operator, b, c, copy)

    run_procedure(procedure)


def test_a_copy_is_detected_even_if_its_node_stopped_before_it_had_caught_up():
    async def procedure(operator):
        site = operator.site
        a, b, c = await found(operator, "ABC")
        await site.stop(c)
        copy = shutil.copytree(c.path, site.new_path())
        await operator.check_available()
        operator.start(c, c.settings)
        await asyncio.sleep(0.004)  # long enough to connect
        for node in (c, b, a):
            await site.stop(node)
        await check_that_b_detects(operator, b, c, copy)

    run_procedure(procedure)
