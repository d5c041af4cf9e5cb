"""TTLs, transactions, semaphores and job queues, in processes that are killed, paused and cut off.

For a longer run, set PAXOS_FAULT_SECONDS and PAXOS_FAULT_SEED, and pass `-s` to see the counts.
"""

import asyncio
import json
import os
import signal
import subprocess
import sys
from collections import Counter, defaultdict
from contextlib import AsyncExitStack, suppress
from functools import partial
from itertools import accumulate, count
from pathlib import Path
from random import Random

import pytest
from msgspec import msgpack

from objects import fault_worker
from paxos import blocking
from paxos.runtime._sockets.protocol import FRAME
from runtime.loopback import free_addresses

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

SECONDS = float(os.environ.get("PAXOS_FAULT_SECONDS", "20"))
SEED = int(os.environ.get("PAXOS_FAULT_SEED", "1"))
NODES, WORKERS = "ABC", "xyz"


async def until(condition):
    async with asyncio.timeout(120):
        while not condition():  # noqa: ASYNC110 - other processes cannot set an event
            await asyncio.sleep(0.05)


class Deployment:
    """Three nodes, each behind a proxy, and three workers."""

    def __init__(self, directory, addresses):
        self.directory, self.journal = directory, directory / "journal"
        self.file = directory / "cluster.toml"
        self.addresses = dict(zip(NODES, addresses[:3], strict=True))
        self.binds = dict(zip(NODES, addresses[3:], strict=True))
        self.processes, self.starts, self.isolated = {}, count(), set()
        self.faults = Counter()
        self.journal.touch()
        self.file.write_text(
            'cluster = "shop"\nmode = "log"\n'
            + "".join(
                f'nodes.{n} = {{ address = "{self.addresses[n]}", bind = "{self.binds[n]}" }}\n'
                for n in NODES
            )
        )

    def start(self, name):
        worker = fault_worker.__file__, self.file, self.journal, f"{name}{next(self.starts)}"
        words = ("-m", "paxos", "node", "--node", name) if name in NODES else worker
        with (self.directory / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                [sys.executable, *words], cwd=self.directory, stdout=log, stderr=log
            )

    def kill(self, name):
        self.processes[name].kill()
        self.processes[name].wait()

    def events(self):
        found = defaultdict(list)
        for line in self.journal.read_text().split("\n")[:-1]:
            kind, *details = json.loads(line)
            found[kind].append(details)
        return found

    async def proxy(self, node, reader, writer):
        """Forward a connection, and hold its data back while either end is isolated."""

        async def forward(source, target):
            while data := await source.read(1 << 16):
                await until(lambda: self.isolated.isdisjoint(ends))
                target.write(data)
            target.close()

        async with AsyncExitStack() as stack:
            stack.callback(writer.close)
            stack.enter_context(suppress(OSError, EOFError, asyncio.CancelledError))
            header = await reader.readexactly(FRAME.size)
            handshake = await reader.readexactly(FRAME.unpack(header)[0])
            ends = {node, *msgpack.decode(handshake)[2:3]}  # a client sends no node ID
            bind = self.binds[node]
            node_reader, node_writer = await asyncio.open_connection(bind.host, bind.port)
            stack.callback(node_writer.close)
            node_writer.write(header + handshake)
            await asyncio.gather(forward(reader, node_writer), forward(node_reader, writer))

    async def inject_fault(self, rng):
        kind = rng.choice(["kill", "kill", "pause", "pause", "isolate", "isolate", "kill all"])
        name = rng.choice(NODES if kind == "isolate" else NODES + WORKERS)
        seconds = rng.choice([0.2, 1, 1, 6])  # the longest outlasts a session
        self.faults[kind] += 1
        if kind == "pause":
            self.processes[name].send_signal(signal.SIGSTOP)
            await asyncio.sleep(seconds)
            self.processes[name].send_signal(signal.SIGCONT)
        elif kind == "isolate":
            self.isolated.add(name)
            await asyncio.sleep(seconds)
            self.isolated.clear()
        else:
            victims = NODES if kind == "kill all" else name
            for victim in victims:
                self.kill(victim)
            await asyncio.sleep(seconds)
            for victim in victims:
                self.start(victim)

    async def run(self):
        """Inject faults for `SECONDS`, and return the state once the cluster has settled."""
        rng, clock = Random(SEED), asyncio.get_running_loop().time
        async with AsyncExitStack() as stack:
            for name, at in self.addresses.items():
                server = await asyncio.start_server(partial(self.proxy, name), at.host, at.port)
                stack.callback(server.close)
            for name in NODES + WORKERS:
                self.start(name)
                stack.callback(self.kill, name)
            await until(lambda: {"expired", "total", "held", "done"} <= self.events().keys())
            end = clock() + SECONDS
            while clock() < end:
                await self.inject_fault(rng)
                await asyncio.sleep(rng.uniform(1, 4))
            exited = [name for name, it in self.processes.items() if it.poll() is not None]
            assert not exited, f"seed {SEED}: see the logs in {self.directory}"
            for name in WORKERS:
                self.kill(name)
            return await asyncio.to_thread(self.settle)

    def settle(self):
        with blocking.connect(self.file, timeout=120) as cluster:
            worker = fault_worker.Worker(cluster, self.journal, "last")
            jobs, keys = fault_worker.queue_of(cluster), cluster.dict[str, int]("expiring")
            while (left := jobs.stats()).ready or left.delayed or left.in_progress or keys.size():
                with suppress(TimeoutError):
                    worker.consume(timeout=0.5)
            os.close(worker.journal)
            worker_total = cluster.transact(fault_worker.total)
            return {"total": [[worker_total]], "dead": cluster.queue[str]("failed").copy()}


@pytest.fixture(scope="module")
def events(tmp_path_factory):
    print(f"seed {SEED}")  # noqa: T201 - shown if a test fails
    with free_addresses(6) as addresses:
        deployment = Deployment(Path(tmp_path_factory.mktemp("faults")), addresses)
        final = asyncio.run(deployment.run())
    found = deployment.events()
    for kind, more in final.items():
        found[kind] += more
    print(dict(deployment.faults), {kind: len(it) for kind, it in found.items()})  # noqa: T201 - for -s
    return found


def peak(events, **weights):
    """Return the highest total weight of simultaneous holders of these kinds."""
    spans = {(kind, token, start): end for kind, token, start, end in events["held"]}
    steps = sorted(
        step
        for (kind, _, start), end in spans.items()
        if kind in weights
        for step in ((start, weights[kind]), (end, -weights[kind]))
    )
    return max(accumulate(change for _, change in steps))


def test_calls_raise_only_faults_and_timeouts(events):
    assert events["error"] == []


def test_no_key_expires_early(events):
    assert [key for key, ttl, lived in events["expired"] if lived < ttl] == []


def test_transfers_keep_the_sum(events):
    expected = fault_worker.OPENING_BALANCE * len(fault_worker.ACCOUNTS)
    assert {total for (total,) in events["total"]} == {expected}


def test_a_semaphore_fills_up_but_never_exceeds_its_limit(events):
    assert peak(events, semaphore=1) == fault_worker.LIMIT


def test_a_writer_excludes_all_other_holders(events):
    assert peak(events, read=1, write=100) <= 100


def test_each_job_is_completed_or_dead_lettered(events):
    finished = {job for (job,) in events["done"]} | set(events["dead"])
    assert {job for job, _ in events["put"]} - finished == set()


def test_no_job_is_dead_lettered_twice(events):
    assert len(events["dead"]) == len(set(events["dead"]))


def test_no_job_starts_before_its_delay_is_over(events):
    due = dict(events["put"])
    assert [job for job, at in events["started"] if at < due.get(job, 0)] == []


def test_no_job_starts_more_than_max_attempts_times(events):
    assert max(Counter(job for job, _ in events["started"]).values()) <= fault_worker.MAX_ATTEMPTS
