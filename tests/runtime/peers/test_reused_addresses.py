"""A remembered DNS answer may lead to another cluster, so not every client may use it."""

import asyncio
import socket
import threading
from collections import OrderedDict
from contextlib import suppress
from unittest.mock import Mock

import pytest

from paxos.runtime import UnreachableError, log_status
from paxos.runtime._client.log_client import ProbeClient
from paxos.runtime._sockets import dial
from paxos.runtime._sockets.dial import RECENT_ANSWER, look_up
from runtime.event_loop import TOO_LONG, until, with_threads
from runtime.log_loopback import Ledger
from runtime.loopback import HOST
from runtime.sockets.test_dial import NAME, found

OLD = found((HOST, 1))


class NameServer:
    """Stands in for the system's resolver."""

    def __init__(self):
        self.records = OLD
        self.may_answer = threading.Event()
        self.may_answer.set()

    def look_up(self, *_, **__):
        self.may_answer.wait(TOO_LONG)
        if self.records is None:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return self.records

    def forget(self, *, is_slow):
        """Fail all further lookups, at once or only when the test has ended."""
        self.records = None
        if is_slow:
            self.may_answer.clear()


@pytest.fixture
def name_server(monkeypatch):
    server = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", server.look_up)
    monkeypatch.setattr(dial, "_answers", OrderedDict())
    yield server
    lookups = list(dial._lookups.values())
    server.may_answer.set()
    for lookup in lookups:
        lookup.exception()


async def uses_last_answer(since):
    with suppress(TimeoutError):
        async with asyncio.timeout(1.2 * dial.SLOW_LOOKUP):
            return await look_up(NAME, answers_since=since) == OLD
    return False


@pytest.mark.parametrize("has_failed", [False, True])
@pytest.mark.parametrize("age", [1, RECENT_ANSWER + 1])
@pytest.mark.parametrize("since", [None, 99.0, 101.0])
@with_threads
async def test_a_slow_lookup_uses_an_answer_that_is_current_or_can_be_checked(
    name_server, monkeypatch, since, age, has_failed
):
    clock = Mock(return_value=100.0)
    monkeypatch.setattr(dial, "monotonic", clock)
    await look_up(NAME)
    clock.return_value += age
    if has_failed:
        name_server.forget(is_slow=False)
        await look_up(NAME, max_wait=None)
    name_server.forget(is_slow=True)
    is_current = since == 99.0 and age == 1 and not has_failed
    assert await uses_last_answer(since) == (since is None or is_current)
    name_server.may_answer.set()


def by_name(log, name_server):
    name_server.records = found((HOST, log.cluster.addresses["A"].port))
    return log.with_cluster(addresses={"A": NAME})


@with_threads
async def test_a_new_client_does_not_use_the_answer_of_an_earlier_one(log_of_one, name_server):
    named = by_name(log_of_one, name_server)
    async with log_of_one.serving("A"):
        await log_status(named.cluster, "A", timeout=TOO_LONG)
        name_server.forget(is_slow=True)
        async with named.client() as client:
            with pytest.raises(UnreachableError):
                await client.call(Ledger.add.call("tea"), timeout=1)
        name_server.may_answer.set()


@with_threads
async def test_a_client_that_was_opened_earlier_does_not_use_a_name_that_is_gone(
    log_of_one, name_server
):
    named = by_name(log_of_one, name_server)
    async with named.client() as client:
        await until(lambda: NAME in dial._answers)
        name_server.forget(is_slow=False)
        await until(lambda: not dial._answers[NAME].is_newest)
        async with log_of_one.serving("A"):  # as another cluster would, at the old address
            with pytest.raises(UnreachableError, match="not known"):
                await client.call(Ledger.add.call("tea"), timeout=2)


@pytest.mark.parametrize("is_slow", [False, True])
@pytest.mark.parametrize("is_probe", [False, True])
@with_threads
async def test_a_client_that_recognizes_its_cluster_needs_no_name_server(
    log_of_one, name_server, is_probe, is_slow
):
    named = by_name(log_of_one, name_server)
    async with log_of_one.serving("A"):
        async with named.client() as first:
            await first.call(Ledger.add.call("tea"), timeout=TOO_LONG)
            await first.status()
        name_server.forget(is_slow=is_slow)
        client = ProbeClient(named.cluster) if is_probe else named.client()
        if not is_probe:
            client.cluster_id = first.cluster_id
            assert client.cluster_id
        async with client:
            assert await client.call(Ledger.add.call("tea"), timeout=TOO_LONG) == 2
        name_server.may_answer.set()
