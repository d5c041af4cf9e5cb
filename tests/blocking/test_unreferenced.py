"""A client that is no longer referenced closes itself, unless a program could notice that."""

import asyncio
import gc
import threading
from contextlib import suppress
from contextvars import Context, ContextVar

import pytest

from paxos import blocking
from paxos.blocking import _portal as portal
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
        yield path
        node.abort()


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch):
    monkeypatch.setattr(portal, "IDLE_CHECK_INTERVAL", 0.001)


def client_threads():
    """Leave out the threads of the node, which it may start at any time."""
    return {thread for thread in threading.enumerate() if thread.name == "paxos client"}


def discarded_client(file, use):
    """Return the result of `use`, and the portal and thread of a client that had time to close."""
    before = client_threads()
    client = blocking.connect(file, timeout=60, session_ttl=60)
    (thread,) = client_threads() - before
    kept, its_portal = use(client), client._portal
    del client
    gc.collect()
    its_portal.run_cleanup(asyncio.sleep(10 * portal.IDLE_CHECK_INTERVAL))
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


def wait_for_busy_lock(client):
    with suppress(TimeoutError):
        client.acquire("busy", timeout=0.3)


def watch_a_change(client):
    counter = client.counter("watched")
    changes = counter.watch()
    for _ in range(2):
        assert counter.add() == next(changes)


@pytest.mark.long
@pytest.mark.parametrize("use", [wait_for_busy_lock, watch_a_change])
def test_the_context_of_an_earlier_request_does_not_keep_a_client_open(file, use):
    def handle_request():
        app = {}
        ContextVar("current app").set(app)
        app["client"] = blocking.connect(file)
        use(app["client"])
        return app["client"]._portal

    with blocking.connect(file, session_ttl=600) as other, other.lock("busy"):
        before = client_threads()
        its_portal = Context().run(handle_request)
        for thread in client_threads() - before:
            for _ in range(300):
                # asyncio keeps its last canceled timer, and that one's context, until it wakes up.
                its_portal.soon(asyncio.sleep(0))
                gc.collect()
                thread.join(0.1)
            assert not thread.is_alive()
