"""Runs the nodes of a cluster from real directories, each with the class that a test gives it."""

import asyncio
import os
import shutil
import subprocess
import sys
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path

from paxos import Timing
from paxos._engine.log_service import controls_of
from paxos.objects import with_objects
from paxos.runtime import LogClient, read_cluster_file, serve_log
from paxos.runtime._bootstrap.restore import restore
from releases import source_of
from runtime.event_loop import until

TESTS = Path(__file__).parents[1]
TIMING = Timing(interval=0.05, window=1.0, backoff=0.05)


def run_old_release(action, root, program="write_old_data", release="0.11.0"):
    """Run a program of this directory with an earlier release."""
    path = os.pathsep.join([str(source_of(release)), str(TESTS)])
    command = [sys.executable, "-m", f"boundary.{program}", action, str(root)]
    environment = os.environ | {"PYTHONPATH": path}
    return subprocess.run(
        command, check=False, env=environment, capture_output=True, text=True, timeout=60
    )


class Nodes:
    def __init__(self, root, *, has_objects=True):
        self.root = root
        self.cluster = read_cluster_file(root / "cluster.toml")
        self.has_objects = has_objects
        self.servers = {}
        self.errors = {}
        """What has stopped a running node."""

        self._stops = {}
        self._tasks = {}

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        await self.stop(*self._tasks)

    def make(self, machine):
        return with_objects(machine) if self.has_objects else machine

    async def start(self, names, machine):
        starts = [self._start(name, machine) for name in names]
        for error in await asyncio.gather(*starts, return_exceptions=True):
            if error is not None:
                raise error

    async def _start(self, name, machine):
        started = asyncio.get_running_loop().create_future()
        self._stops[name] = asyncio.Event()
        self._tasks[name] = asyncio.create_task(self._run(name, self.make(machine), started))
        await started

    async def _run(self, name, make, started):
        try:
            async with serve_log(self.cluster, self.root / name, make, node_id=name) as server:
                self.servers[name] = server
                started.set_result(None)
                await self._stops[name].wait()
        except Exception as error:  # noqa: BLE001 - the test decides
            if started.done():
                self.errors[name] = error
            else:
                started.set_exception(error)
        finally:
            self.servers.pop(name, None)

    async def stop(self, *names):
        for name in names:
            self._stops[name].set()
        await asyncio.gather(*[self._tasks.pop(name) for name in names])

    def stage(self, name):
        return stage_of(self.servers[name])

    async def until_converted(self, names):
        await until(lambda: all(self.stage(name) == "converted" for name in names), timeout=30)

    def client(self, name=None):
        return LogClient(self.cluster, node_id=name, pinned=name is not None)

    async def call(self, call, **options):
        async with self.client() as client:
            return await client.call(call, **options)

    async def ask(self, call, name=None):
        async with self.client(name) as client:
            return await client.ask(call)


def stage_of(server):
    return controls_of(server._service).crossing.stage


@asynccontextmanager
async def restored(old, backup, root):
    """Yield the stopped nodes of a new cluster, which have this backup."""
    root.mkdir()
    shutil.copy(old.root / "cluster.toml", root)
    nodes = Nodes(root, has_objects=old.has_objects)
    nodes.cluster = replace(nodes.cluster, name="restored")
    for name in nodes.cluster.addresses:
        restore(backup, nodes.cluster, name, root / name)
    async with AsyncExitStack() as stack:
        yield await stack.enter_async_context(nodes)
