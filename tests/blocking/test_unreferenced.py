"""A client that is no longer referenced closes itself, unless a program could notice that."""

import asyncio
import gc
import threading

import pytest

from paxos import blocking
from paxos.blocking import portal
from runtime.loopback import free_addresses


def enter(block):
    with block:
        return True


REFERENCES = {
    "cluster": (lambda client: client, lambda kept: kept.counter("n").add()),
    "object": (lambda client: client.counter("n"), lambda kept: kept.add()),
    "constructed": (lambda client: blocking.Counter(client, "n"), lambda kept: kept.add()),
    "maker": (lambda client: client.set[int], lambda kept: kept("empty").size() == 0),
    "block": (lambda client: client.lock("free"), enter),
    "watch": (lambda client: client.election("nobody").watch(), lambda kept: next(kept) is None),
}
HOLDS = {
    "lock": lambda client: client.acquire("held"),
    "job": lambda client: client.queue[int]("jobs").receive(),
    "key": lambda client: client.dict[str, int]("alive").set("web", 1, ephemeral=True),
}


@pytest.fixture(scope="module")
def file(tmp_path_factory):
    """The cluster file of a node. Nothing refers to that node's cluster, and it keeps running."""
    with free_addresses(1) as (address,):
        path = tmp_path_factory.mktemp("node") / "cluster.toml"
        path.write_text(f'cluster = "shop"\nmode = "log"\nnodes.A.address = "{address}"\n')
        node = blocking.join(path, "A")._portal
        gc.freeze()  # so that collections are quick
        yield path
        gc.unfreeze()
        node.abort()


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch):
    monkeypatch.setattr(portal, "UNUSED_INTERVAL", 0.001)


def discarded_client(file, use):
    """Return the result of `use`, and the portal and thread of a client that had time to close."""
    before = set(threading.enumerate())
    client = blocking.connect(file, timeout=60, session_ttl=60)
    (thread,) = set(threading.enumerate()) - before
    kept, its_portal = use(client), client._portal
    del client
    gc.collect()
    its_portal.run_cleanup(asyncio.sleep(10 * portal.UNUSED_INTERVAL))
    return kept, its_portal, thread


@pytest.mark.parametrize("kind", REFERENCES)
def test_a_client_is_open_exactly_as_long_as_anything_can_call_it(file, kind):
    keep, use = REFERENCES[kind]
    kept, _, thread = discarded_client(file, keep)
    assert use(kept)
    del kept
    gc.collect()
    thread.join(60)
    assert not thread.is_alive()


@pytest.mark.parametrize("kind", HOLDS)
def test_a_discarded_client_keeps_what_it_holds(file, kind):
    def hold(client):
        client.queue[int]("jobs").put(1)
        HOLDS[kind](client)

    _, its_portal, _ = discarded_client(file, hold)
    assert not its_portal.is_closing
    its_portal.abort()


def test_a_discarded_client_closes_after_its_last_release(file):
    lock, _, thread = discarded_client(file, HOLDS["lock"])
    lock.release()
    thread.join(60)
    assert not thread.is_alive()
