"""No call passes off an outage as a result."""

from __future__ import annotations

import asyncio
import copy
import inspect
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Any

import pytest

from objects.local import on_local_nodes
from paxos import blocking, objects
from paxos.objects import (
    FaultError,
    LockLostError,
    UnavailableError,
    UnknownOutcomeError,
    UnreachableError,
)
from paxos.objects._machine.structs import Claim
from paxos.state_machine import TypedStateMachine, command, query
from paxos.testing import AsyncLocalCluster, LocalCluster
from variants import first_quick


class Tally(TypedStateMachine):
    total: int = 0

    @command
    def add(self) -> None:
        self.total += 1

    @query
    def get(self) -> int:
        return self.total


OUTAGES: dict[str, Callable[[str], list[str]]] = {
    "only the leader runs": lambda leader: [node for node in "ABC" if node != leader],
    "only a follower runs": lambda leader: [leader, "B" if leader == "A" else "A"],
    "no node runs": lambda _: [*"ABC"],
}
BLOCKS = {"lock", "semaphore", "read", "write", "lead", "take", "take_with_attempt"}
WAITS = {*BLOCKS, "acquire", "receive", "receive_many"}
LOCAL = {"rwlock", "check", "close", "counter", "election", "around", "opened"}
LOCAL |= {"await_on_loop", "keys", "run_on_loop", "use_reserve"}
"""The methods that need no node."""
NEEDS_OWN_NODE = {"read_local", "not_ready_reason"}
"""A client refuses these. `test_read_local.py` has their outages."""


def public_calls(cluster: Any) -> Iterator[tuple[str, Callable[[], Any]]]:
    """Yield each public method of the cluster and of each kind of object, with arguments."""
    targets = {
        blocking.ObjectCluster: cluster,
        blocking.Counter: cluster.counter("counter"),
        blocking.Dict: cluster.dict[int, int]("dict"),
        blocking.Election: cluster.election("election"),
        blocking.Queue: cluster.queue[int]("queue", max_attempts=3, dead_letters="dead"),
        blocking.ReadWriteLock: cluster.rwlock("rwlock"),
        blocking.Set: cluster.set[int]("set"),
    }
    for kind, target in targets.items():
        for name, function in inspect.getmembers(kind, inspect.isfunction):
            if name.startswith("_") or name in LOCAL | NEEDS_OWN_NODE:
                continue
            known = {"name": "lock", "lock": "lock", "claim": Claim(1, 1, "", 1)}
            known |= {"keys": [1], "job": "ready-0-00000000", "queues": [targets[blocking.Queue]]}
            known |= {"seen": {1: None}, "entries": {1: 1}}
            known["function"] = lambda tx: tx.queue[int]("queue").put(1)
            known["call"] = Tally.add.call() if name == "call" else Tally.get.call()
            _, *parameters = inspect.signature(function).parameters.values()
            required = [known.get(it.name, 1) for it in parameters if it.default is it.empty]
            call = partial(getattr(target, name), *required)
            if name == "semaphore":
                call = partial(target.semaphore, "semaphore", limit=2)
            for timeout in (0, 0.3, 20) if name in WAITS else ():
                yield name, partial(call, timeout=timeout)
            if name not in WAITS:
                yield name, call
    yield "take", partial(cluster.queue[int]("plain").take, timeout=0.3)
    yield "set", partial(targets[blocking.Dict].set, 2, 2, ephemeral=True)
    yield "swap", partial(targets[blocking.Dict].compare_and_set, 3, None, 3, ephemeral=True)


def check(name: str, error: BaseException) -> None:
    if name in WAITS:
        assert type(error) is UnavailableError, (name, error)
    elif name != "watch":
        assert type(error) in {UnreachableError, UnknownOutcomeError}, (name, error)


@pytest.mark.parametrize("has_lease", first_quick([True, False]))
@pytest.mark.parametrize("outage", first_quick([*OUTAGES]))
def test_every_asynchronous_call_reports_an_outage(outage: str, has_lease: bool) -> None:
    async def attempt(name: str, call: Callable[[], Any]) -> None:
        if name == "watch":  # it waits for the end of the outage
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(call()), 20)
            return
        with pytest.raises(FaultError) as caught:
            await (call().__aenter__() if name in BLOCKS else call())
        check(name, caught.value)

    async def sweep(local: AsyncLocalCluster) -> None:
        if has_lease:
            async with local.lock("other"):
                pass
        await local.crash(*OUTAGES[outage](await local.leader()))
        calls = [*public_calls(local)]
        assert len(calls) >= 45
        print(f"{len(calls)} calls")  # noqa: T201 - the size of the sweep
        await asyncio.gather(*(attempt(*call) for call in calls))

    on_local_nodes(sweep, machine=Tally)()


@pytest.mark.long
@pytest.mark.parametrize("outage", OUTAGES)
def test_every_blocking_call_reports_an_outage(outage: str) -> None:
    with LocalCluster(Tally) as local:
        local.crash(*OUTAGES[outage](local.leader))
        for name, call in public_calls(local):
            if name != "watch":
                with pytest.raises(FaultError) as caught:
                    call().__enter__() if name in BLOCKS else call()
                check(name, caught.value)


@pytest.mark.parametrize("kind", ["lock", "take"])
@pytest.mark.parametrize("fails_after", [None, 1.0, 2.95])
def test_a_busy_error_requires_a_quorum_at_the_deadline(
    kind: str, fails_after: float | None
) -> None:
    async def wait(local: AsyncLocalCluster) -> None:
        async with local.connect("other") as other, local.lock("busy"):
            if fails_after is not None:
                asyncio.get_running_loop().call_later(fails_after, local.cut, "other")
            block = other.lock("busy", timeout=3)
            if kind == "take":
                block = other.queue[int]("empty").take(timeout=3)
            began = local.now
            with pytest.raises(TimeoutError) as caught:
                await block.__aenter__()
            assert type(caught.value) is (TimeoutError if fails_after is None else UnavailableError)
            assert local.now - began == pytest.approx(3 if fails_after is None else 4, abs=0.1)

    on_local_nodes(wait, nodes="A")()


@pytest.mark.parametrize("cause", first_quick(["cut off", "released by force"]))
@pytest.mark.parametrize("kind", first_quick(["lock", "lead"]))
def test_a_lost_lock_is_logged_once_while_its_thread_runs(
    kind: str, cause: str, caplog: pytest.LogCaptureFixture
) -> None:
    def losses() -> list[str]:
        return [it.levelname for it in caplog.records if "'nightly' was lost" in it.getMessage()]

    with LocalCluster(nodes="A") as local:
        block: AbstractContextManager[Any] = local.lock("nightly")
        if kind == "lead":
            block = local.election("nightly").lead()
        with suppress(LockLostError), block:
            if cause == "cut off":
                local.cut("test")
            else:
                local.force_release(local.contenders("nightly")[0])
            local.sleep(11)
            assert losses() == ["WARNING"]
    assert losses() == ["WARNING"]


def test_both_apis_export_the_same_errors() -> None:
    errors = {name for name in objects.__all__ if name.endswith("Error")}
    assert {name for name in blocking.__all__ if name.endswith("Error")} == errors | {"ClosedError"}
    assert all(getattr(blocking, name) is getattr(objects, name) for name in errors)


def test_an_outage_error_can_be_copied() -> None:
    error = UnavailableError("no quorum")
    assert copy.deepcopy(error) == error
