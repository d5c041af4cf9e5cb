"""Counts the bytecodes of a write and a read, and compares them with `bytecodes.json`.

Three nodes and a client run in one process, with real sockets and files. The clock is virtual, and
disk tasks run on the event loop, which also waits for the threads that run the class. So the host's
load does not change the counts. They omit the event loop itself, code in C and the kernel, so
confirm a gain in wall time.

Usage: python benchmarks/bytecodes.py [--record] [--functions 20] [dict.set:64 ...]
"""

# ruff: noqa: T201 - a script

import argparse
import asyncio
import gc
import json
import logging
import math
import selectors
import socket
import sys
import threading
import time
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from contextlib import AsyncExitStack, ExitStack, aclosing, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from types import FrameType
from typing import Any

from paxos.objects import connect, with_objects
from paxos.runtime import Cluster, create_store, read_cluster_file, serve_log
from paxos.runtime._driver.code_thread import Pacing
from paxos.runtime._driver.disk_thread import InlineDisk, WhenDone
from paxos.state_machine import TypedStateMachine, command, query

BUDGET_FILE = Path(__file__).with_suffix(".json")
PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"
TOLERANCE = 1.003
"""Patch releases of Python differ slightly."""

CEILINGS = {"dict.set:64": 4600}
"""Neither the tolerance nor `--record` raises a budget above these."""

UNIX_TIME = 1.8e9
NODES = "ABC"
VALUE = "v" * 100
ROUND_SECONDS = 0.00093
CALL_SECONDS = 0.00006
"""About how long a round of the log takes on a real cluster, and what each call adds."""

DRAIN_SECONDS = 0.03
"""The time in which the follower outside the quorum catches up."""

UNCOUNTED = (str(Path(asyncio.__file__).parent), selectors.__file__, __file__)


class Rows(TypedStateMachine):
    rows: dict[str, str]

    @command
    def put(self, key: str, value: str) -> None:
        self.rows[key] = value

    @query
    def get(self, key: str) -> str | None:
        return self.rows.get(key)


class VirtualClock(selectors.DefaultSelector):
    """Skips ahead when no socket is ready."""

    now = 1000.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        events = super().select(0 if timeout == 0 else 0.001)
        if not events:
            self.now += timeout or 0
        return sorted(events, key=lambda event: event[0].fd)

    @contextmanager
    def installed(self) -> Generator[None]:
        """Replace the real clocks, also in the modules that have imported them by name."""
        library = [module for name, module in sys.modules.items() if name.startswith("paxos")]
        with ExitStack() as stack:
            for module in [*library, time]:
                for name in vars(module).keys() & {"monotonic", "perf_counter"}:
                    stack.callback(setattr, module, name, getattr(module, name))
                    setattr(module, name, lambda: self.now)
            yield


class DiskOnTheLoop(InlineDisk):
    """The disk of `paxos node`, without its thread."""

    @property
    def is_quick(self) -> bool:
        return not self._pending

    @staticmethod
    def pacing_of_code(time_limit: float) -> Pacing:
        return Pacing(wait=time_limit, turn=time_limit)

    def _run(self) -> None:
        """End the thread immediately."""

    def perform_soon(self, work: Callable[[], object], done: WhenDone) -> bool:
        self._watched_until = math.inf
        return super().perform_soon(work, done)

    def perform(self, work: Callable[[], object], done: WhenDone) -> None:
        def run() -> None:
            self._pending -= 1
            done(work(), None)

        self._pending += 1
        self._loop.call_soon(run)

    @staticmethod
    async def run_blocking(call: Callable[[], Any], discard: object = None) -> Any:
        del discard  # the call cannot be canceled
        return call()

    async def close(self, timeout: float) -> None:
        await asyncio.sleep(DRAIN_SECONDS)
        self._close_store()


@contextmanager
def counting() -> Generator[Counter[str]]:
    """Count the bytecodes that the block runs, by function."""
    counts = Counter[str]()

    def on_call(frame: FrameType, _event: str, _argument: object) -> Any:
        if frame.f_code.co_filename.startswith(UNCOUNTED):
            return None
        frame.f_trace = on_step
        frame.f_trace_lines = False
        frame.f_trace_opcodes = True
        return on_step

    def on_step(frame: FrameType, event: str, _argument: object) -> Any:
        if event == "opcode":
            counts[frame.f_code.co_qualname] += 1
        return on_step

    sys._getframe().f_trace_opcodes = True  # Python 3.12 needs this before `settrace`
    threading.settrace_all_threads(on_call)
    try:
        yield counts
    finally:
        threading.settrace_all_threads(None)


def new_cluster(directory: Path) -> Cluster:
    lines = ['cluster = "shop"', 'mode = "log"']
    with ExitStack() as stack:
        for node in NODES:
            listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            host, port = listener.getsockname()
            lines.append(f'nodes.{node}.address = "{host}:{port}"')
    path = directory / "cluster.toml"
    path.write_text("\n".join(lines))
    return read_cluster_file(path)


async def reverse_values(size: int, transaction: Any) -> None:
    rows = transaction.dict[str, str]("bulk")
    keys = [f"key-{number}" for number in range(size)]
    found = await rows.get_many(keys)
    for key in keys:
        await rows.set(key, found.get(key, VALUE)[::-1])


async def pass_jobs(objects: Any, size: int) -> None:
    """Put this many jobs, receive them, and acknowledge them."""

    async def put_all(transaction: Any) -> None:
        for _ in range(size):
            await transaction.queue[str]("jobs").put(VALUE)

    queue = objects.queue[str]("jobs")
    await (queue.put(VALUE) if size == 1 else objects.transact(put_all))
    jobs = await queue.receive_many(size)
    for job in jobs:
        await job.ack(wait=job is jobs[-1])


async def set_and_see(watched: Any, changes: Any, key: str) -> None:
    await watched.set("key", key)
    while (await anext(changes)).value != key:
        pass


@asynccontextmanager
async def running_cluster() -> AsyncGenerator[dict[str, Callable[[str], Awaitable[object]]]]:
    """Run the nodes with A as their leader, and yield a client's operations."""
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory()))
        cluster = new_cluster(directory)
        for node in NODES:
            data_dir = directory / node
            create_store(cluster, node, data_dir)
            serving = serve_log(
                cluster,
                data_dir,
                with_objects(Rows),
                worker=DiskOnTheLoop,
                jitter=Random(node).random,
                clock=lambda: UNIX_TIME + asyncio.get_running_loop().time(),
            )
            await stack.enter_async_context(serving)
        await asyncio.sleep(2)
        objects = await stack.enter_async_context(connect(cluster, rng=Random(1)))
        await objects.client.transfer_leadership("A")
        await asyncio.sleep(1)
        shared = objects.dict[str, str]("rows")
        await shared.set("first", VALUE)
        await objects.call(Rows.put.call("first", VALUE))
        watched = objects.dict[str, str]("watched")
        changes = await stack.enter_async_context(aclosing(watched.watch()))
        yield {
            "dict.set": lambda key: shared.set(key, VALUE),
            "dict.get": lambda _: shared.get("first"),
            "own.put": lambda key: objects.call(Rows.put.call(key, VALUE)),
            "own.get": lambda _: objects.ask(Rows.get.call("first")),
            "transact.2": lambda _: objects.transact(partial(reverse_values, 2)),
            "transact.100": lambda _: objects.transact(partial(reverse_values, 100)),
            "jobs.1": lambda _: pass_jobs(objects, 1),
            "jobs.100": lambda _: pass_jobs(objects, 100),
            "watched.set": partial(set_and_see, watched, changes),
        }


async def measure(clock: VirtualClock, operation: str, callers: int) -> dict[str, float]:
    """Return the bytecodes of one call by function, the costliest first."""

    async def run_caller(prefix: str, callers: int, rounds: int) -> None:
        for number in range(rounds):
            await operations[operation](f"{prefix}-{number:04}")
            clock.now += ROUND_SECONDS / callers + CALL_SECONDS

    async def load(phase: str, callers: int, rounds: int) -> None:
        prefixes = [f"{phase}-{caller:04}" for caller in range(callers)]
        await asyncio.gather(*(run_caller(prefix, callers, rounds) for prefix in prefixes))
        await asyncio.sleep(DRAIN_SECONDS)

    is_single_call = operation.startswith(("dict.", "own."))
    rounds = max(12, 100 // callers) if is_single_call else 12
    async with running_cluster() as operations:
        if is_single_call and not operation.endswith("get"):
            # Fill the history, and use up the allowances for bursts.
            await load("fill", callers=64, rounds=66)
        await load("warm", callers, rounds)
        with counting() as counts:
            await load("real", callers, rounds)
    return {function: count / (callers * rounds) for function, count in counts.most_common()}


def count_workload(workload: str) -> dict[str, float]:
    operation, callers = workload.split(":")
    clock = VirtualClock()
    runner = asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(clock))
    with clock.installed(), runner:
        return runner.run(measure(clock, operation, int(callers)))


def main() -> int:
    operations = ("dict.set", "own.put", "dict.get", "own.get")
    workloads = [f"{operation}:{callers}" for operation in operations for callers in (1, 64)]
    workloads += ["transact.2:1", "transact.100:1", "jobs.1:1", "jobs.100:1", "watched.set:1"]
    parser = argparse.ArgumentParser(description="Count the bytecodes of a write and a read.")
    parser.add_argument("workloads", nargs="*", default=workloads, metavar="OPERATION:CALLERS")
    parser.add_argument("--record", action="store_true", help="make the counts the new budget")
    parser.add_argument("--functions", type=int, default=0, help="list this many costly functions")
    options = parser.parse_args()
    logging.disable(logging.WARNING)
    gc.disable()

    budgets = json.loads(BUDGET_FILE.read_text())
    budget = budgets.setdefault(PYTHON, {})
    exceeded: list[str] = []
    for workload in options.workloads:
        counts = count_workload(workload)
        total = math.ceil(sum(counts.values()))
        limit = budget.get(workload)
        print(f"{workload:12}{total:7} bytecodes (budget on Python {PYTHON}: {limit})")
        for function in list(counts)[: options.functions]:
            print(f"{counts[function]:19.0f} {function}")
        has_grown = limit is not None and total > TOLERANCE * limit
        if total > CEILINGS.get(workload, math.inf) or (has_grown and not options.record):
            exceeded.append(workload)
        budget[workload] = total
    if exceeded:
        print(f"over budget: {', '.join(exceeded)}. Use --functions to find the new work")
        return 1
    if options.record:
        BUDGET_FILE.write_text(json.dumps(budgets, indent=2) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
