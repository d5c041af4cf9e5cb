"""A client and its objects can be passed to a child that does not start with a fork."""

import asyncio
import copy
import multiprocessing
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from multiprocessing.reduction import ForkingPickler

import pytest

from blocking.spawned import Order, work
from paxos import MisuseError, blocking
from paxos.objects import connect
from paxos.testing import LocalCluster
from runtime.access_kit import paxos
from runtime.loopback import free_addresses

SECRET = "a" * 43
TLS = '[tls]\nauthority = "ca.pem"\ncertificate = "{node}.pem"\nkey = "{node}.key"\n'


@pytest.fixture
def file(tmp_path):
    with free_addresses(1) as (address,):
        path = tmp_path / "cluster.toml"
        path.write_text(f'cluster = "shop"\nmode = "log"\nnodes.A.address = "{address}"\n')
        yield path


@pytest.fixture
def cluster(file):
    with blocking.join(file, "A"), blocking.connect(file) as connected:
        yield connected


def passed(value):
    """Return what a child would receive."""
    return ForkingPickler.loads(ForkingPickler.dumps(value))


@pytest.mark.parametrize("method", ["spawn", "forkserver"])
def test_the_tasks_of_a_pool_share_one_new_client(cluster, method):
    orders, hits = cluster.dict[str, Order]("orders"), cluster.counter("hits")
    hits.add()
    with ProcessPoolExecutor(1, multiprocessing.get_context(method)) as pool:
        tasks = [pool.submit(work, cluster, cluster.lock("x"), orders, hits) for _ in range(3)]
        ((cluster_id, _),) = {task.result() for task in tasks}
    assert cluster_id == cluster.async_cluster.client.cluster_id
    assert (hits.get(), orders.get("ann")) == (4, Order("bolt"))


def test_each_kind_of_object_keeps_its_types_and_options(cluster):
    jobs = passed(cluster.queue[Order]("jobs", max_attempts=1, dead_letters="failed"))
    jobs.put(Order("bolt"))
    jobs.receive().fail()
    assert cluster.queue[Order]("failed").copy() == [Order("bolt")]
    assert passed(blocking.Set[int](cluster, "seen")).add(7)
    assert passed(cluster.set)[int]("seen").contains(7)
    with passed(cluster.election("boss")).lead("me"), passed(cluster.rwlock("config")).read():
        assert passed(cluster.election("boss")).leader() == "me"
    passed(cluster).close()


def test_a_client_that_a_task_has_closed_is_opened_again(cluster):
    for count in 1, 2:
        with passed(cluster) as received:
            assert received.counter("hits").add() == count


def test_a_copy_is_the_same_client(cluster):
    assert copy.copy(cluster).async_cluster is cluster.async_cluster


@pytest.mark.parametrize("credentials", ["secret", "certificate", "token"])
def test_the_child_has_the_credentials_of_its_parent(file, credentials, monkeypatch):
    token = None
    if credentials == "secret":
        monkeypatch.setenv("PAXOS_SECRET", SECRET)
    else:
        access = '[access]\nauthority = "tokens.pem"\nrevoked = "revoked.txt"\n'
        file.write_text(file.read_text() + TLS + access)
        assert paxos("certs", "--cluster", file)["ok"]
    if credentials == "token":
        token = paxos("tokens", "create", "app", "--role", "writer", "--cluster", file)["token"]
    with blocking.join(file, "A"), blocking.connect(file, token=token) as cluster:
        monkeypatch.delenv("PAXOS_SECRET", raising=False)
        with passed(cluster) as received:
            assert received.counter("hits").add() == 1


def test_what_belongs_to_this_process_is_refused(cluster):
    jobs, lock = cluster.queue[str]("jobs"), cluster.lock("x")
    jobs.put("a")
    with ExitStack() as stack:
        refused = [stack.enter_context(lock), lock, cluster.acquire("y"), jobs.receive()]
        refused += [jobs.take(), cluster.transact(lambda tx: tx.counter("hits"))]
        refused.append(cluster.dict[str, int]("stock").watch())
        for value in refused:
            with pytest.raises(MisuseError, match="cannot be passed to a child process"):
                passed(value)


def test_a_running_node_is_refused(file):
    with blocking.join(file, "A") as node, LocalCluster(nodes="A") as local:
        for value in node, node.counter("hits"), local, local.counter("hits"):
            with pytest.raises(MisuseError, match="cannot be passed to a child process"):
                passed(value)


def test_an_asyncio_client_is_refused(file):
    async def main():
        async with connect(file) as cluster:
            passed(cluster.dict[str, int]("stock"))

    with blocking.join(file, "A"), pytest.raises(MisuseError, match="an asyncio client"):
        asyncio.run(main())
