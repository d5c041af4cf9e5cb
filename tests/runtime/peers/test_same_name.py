"""Nodes with the wrong directory, in clusters of one name."""

import pytest

from operations.sequences import run_procedure
from operations.test_procedures import found
from paxos import Quorums
from paxos.cli._client.commands import change_members
from paxos.durable import LostError
from paxos.runtime import (
    Cluster,
    LogClient,
    RefusedError,
    create_store,
    serve_log,
)
from paxos.state_machine._classes.key_values import KeyValues
from runtime.event_loop import in_event_loop, until
from runtime.loopback import free_addresses


@pytest.fixture
def addresses():
    with free_addresses(3) as free:
        yield dict(zip("ABD", free, strict=True))


def settings(addresses, initial, joining=""):
    listed = {name: addresses[name] for name in sorted(initial + joining)}
    quorums = Quorums.majority(list(initial))
    return Cluster("shop", listed, quorums, is_log=True, joining=frozenset(joining))


async def put(cluster, key):
    async with LogClient(cluster) as client:
        await client.call(KeyValues.put.call(key, ""), timeout=25)


@pytest.mark.parametrize("joining", ["", "D"])
@in_event_loop
async def test_a_file_that_prevents_a_first_start_is_named(addresses, tmp_path, joining):
    (tmp_path / "notes.txt").touch()
    cluster = settings(addresses, "A", joining)
    with pytest.raises(LostError, match=r"notes\.txt"):
        await serve_log(cluster, tmp_path, KeyValues, node_id=joining or "A").__aenter__()


@pytest.mark.parametrize("stale", [False, True])
@in_event_loop
async def test_an_initial_member_set_to_join_answers_no_query(addresses, tmp_path, stale):
    async with serve_log(settings(addresses, "D"), tmp_path / "D", KeyValues, node_id="D") as d:
        await put(d.cluster, "trial")
    async with serve_log(settings(addresses, "A"), tmp_path / "A", KeyValues, node_id="A") as a:
        await put(a.cluster, "production")
        async with serve_log(settings(addresses, "A", "D"), tmp_path / "D", KeyValues) as d:
            await until(lambda: "serves no clients" in d.not_ready_reason())
            async with d.client(pinned=True) as client:
                with pytest.raises(RefusedError, match=f"{a.cluster_id}.*{d.cluster_id}"):
                    await client.ask(KeyValues.count.call(), stale=stale)


def test_a_node_that_was_initialized_without_joins_can_be_added():
    async def procedure(operator):
        members = await found(operator, "ABC")
        late = operator.site.new_node("D", 4)
        file = operator.site.settings(operator.cluster_name, [*members, late])
        create_store(file, "D", late.path)
        operator.start(late, file)
        await operator.site.until(lambda: late.server and late.server.cluster_id, "D catches up")
        assert len(await change_members(file, 10, add=["D"], remove=[])) == 4

    run_procedure(procedure)
