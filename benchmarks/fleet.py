"""Clients in a process of their own, which may run another release than the benchmark does.

`start_fleet` starts the process. Each line on its standard input is a job, and each line on its
standard output is the result. The clients are those that users get, with default settings.
"""

import asyncio
import logging
import os
import sys
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from itertools import cycle, islice
from subprocess import PIPE

import msgspec
import uvloop
from overload_node import Computer

from paxos.errors import FaultError
from paxos.objects import LockLostError, ObjectCluster, connect

TIMEOUT = 10.0
"""The default timeout of a call, in seconds."""

SESSION_TTL = 10.0
"""The default number of seconds for which a client keeps its locks without contact."""

Call = Callable[[], Awaitable[object]]


class Settings(msgspec.Struct):
    """What the clients connect to, and what each call does."""

    system: str
    """Either "log" or "etcd"."""

    target: str
    """The path of a cluster file, or the address of etcd's leader."""

    name: str = "load"
    """Distinguishes the keys and locks of this fleet from those of others."""

    clients: int = 1
    value_bytes: int = 100
    computes: bool = False
    """Whether to call `Computer.compute` instead of writing a value."""

    holds_locks: bool = False
    """Whether each client holds a lock for as long as it runs."""


class Offer(msgspec.Struct, tag=True):
    """An open loop: start calls at a fixed rate, whether or not earlier ones have returned."""

    rate: float
    seconds: float
    abandons: bool = False
    """Whether to cancel the calls that are pending at the end, instead of waiting for them."""


class Repeat(msgspec.Struct, tag=True):
    """A closed loop: each task makes one call at a time, and at least one in all."""

    tasks: int
    seconds: float
    pause: float = 0.0


class Outcome(msgspec.Struct, array_like=True):
    """One call. Times are in seconds since the job started."""

    started: float
    ended: float
    error: str
    """The type of the error, or an empty string if the call was acknowledged in time."""


class Result(msgspec.Struct):
    """What happened during a job."""

    calls: list[Outcome]
    locks_lost: int
    """The total since the fleet started."""

    def acknowledged(self) -> list[Outcome]:
        return [call for call in self.calls if not call.error]

    def errors(self) -> list[str]:
        return [call.error for call in self.calls if call.error]

    def rate(self) -> float:
        """Return the acknowledged calls per second, over the whole job."""
        return len(self.acknowledged()) / max(call.ended for call in self.calls)


class Fleet:
    """The benchmark's handle of the process."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process
        self.pid = process.pid

    async def run(self, job: Offer | Repeat) -> Result:
        """Run a job to its end."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(msgspec.json.encode(job) + b"\n")
        async with asyncio.timeout(job.seconds + 6 * TIMEOUT):
            line = await self._process.stdout.readline()
        if not line:
            raise RuntimeError("the clients have crashed: see their traceback above")
        return msgspec.json.decode(line, type=Result)

    async def locks_lost(self) -> int:
        """Return how many clients have lost their lock so far."""
        return (await self.run(Offer(rate=1, seconds=0))).locks_lost


@asynccontextmanager
async def start_fleet(settings: Settings, python: str = sys.executable) -> AsyncGenerator[Fleet]:
    """Start the clients, and wait until they hold their locks."""
    process = await asyncio.create_subprocess_exec(
        python, __file__, msgspec.json.encode(settings), stdin=PIPE, stdout=PIPE, limit=1 << 28
    )
    try:
        fleet = Fleet(process)
        await fleet.locks_lost()
        yield fleet
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.communicate()


class Clients:
    """The clients, inside their process."""

    def __init__(self) -> None:
        self._calls: list[Call] = []
        self._failures: tuple[type[Exception], ...] = (FaultError,)
        self._holders: list[asyncio.Task[None]] = []
        self._outcomes: list[Outcome] = []
        self._job_started = 0.0

    async def connect_to_log(self, settings: Settings, stack: AsyncExitStack) -> None:
        value = os.urandom(settings.value_bytes)
        for number in range(settings.clients):
            cluster = await stack.enter_async_context(connect(settings.target))
            key = f"{settings.name}-{number}"
            if settings.computes:
                self._calls.append(partial(cluster.call, Computer.compute.call()))
            else:
                self._calls.append(partial(cluster.dict[str, bytes]("values").set, key, value))
            if settings.holds_locks:
                acquired = asyncio.Event()
                self._holders.append(asyncio.create_task(_hold(cluster, key, acquired)))
                await acquired.wait()

    async def connect_to_etcd(self, settings: Settings, stack: AsyncExitStack) -> None:
        import aetcd
        import grpc

        self._failures = (aetcd.ClientError, grpc.RpcError)
        value = os.urandom(settings.value_bytes)
        host, port = settings.target.split(":")
        for number in range(settings.clients):
            own_connection = {"grpc.use_local_subchannel_pool": 1}
            client = aetcd.Client(host, int(port), timeout=TIMEOUT, options=own_connection)
            await stack.enter_async_context(client)
            self._calls.append(partial(client.put, f"{settings.name}-{number}".encode(), value))

    async def run(self, job: Offer | Repeat) -> Result:
        self._outcomes = []
        self._job_started = time.monotonic()
        if isinstance(job, Offer):
            await self._offer(job)
        else:
            calls = islice(cycle(self._calls), job.tasks)
            await asyncio.gather(*(self._repeat(call, job) for call in calls))
        return Result(self._outcomes, sum(holder.done() for holder in self._holders))

    def _now(self) -> float:
        return time.monotonic() - self._job_started

    async def _offer(self, job: Offer) -> None:
        pending: set[asyncio.Task[None]] = set()
        calls = islice(cycle(self._calls), round(job.rate * job.seconds))
        async with asyncio.TaskGroup() as group:
            for number, call in enumerate(calls):
                early = number / job.rate - self._now()
                if early > 0:
                    await asyncio.sleep(max(early, 0.001))
                task = group.create_task(self._record(call))
                pending.add(task)
                task.add_done_callback(pending.discard)
            if job.abandons:
                for task in pending:
                    task.cancel()

    async def _repeat(self, call: Call, job: Repeat) -> None:
        await self._record(call)
        while self._now() < job.seconds:
            if job.pause:
                await asyncio.sleep(job.pause)
            await self._record(call)

    async def _record(self, call: Call) -> None:
        started = self._now()
        try:
            await call()
        except self._failures as failure:
            error = type(failure).__name__
        else:
            error = "late reply" if self._now() - started > TIMEOUT else ""
        self._outcomes.append(Outcome(started, self._now(), error))


async def _hold(cluster: ObjectCluster, lock: str, acquired: asyncio.Event) -> None:
    """Acquire a lock, and return when it is lost."""
    with suppress(LockLostError):
        async with cluster.lock(lock):
            acquired.set()
            await asyncio.Event().wait()


async def main(settings: Settings) -> None:
    """Connect the clients, and run the jobs from standard input."""
    clients = Clients()
    async with AsyncExitStack() as stack:
        if settings.system == "etcd":
            await clients.connect_to_etcd(settings, stack)
        else:
            await clients.connect_to_log(settings, stack)
        while line := await asyncio.to_thread(sys.stdin.readline):
            result = await clients.run(msgspec.json.decode(line, type=Offer | Repeat))
            sys.stdout.buffer.write(msgspec.json.encode(result) + b"\n")
            sys.stdout.buffer.flush()


if __name__ == "__main__":
    logging.disable(logging.WARNING)  # lost locks and failed calls are counted instead
    uvloop.run(main(msgspec.json.decode(sys.argv[1], type=Settings)))
