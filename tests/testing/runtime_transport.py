"""The transport of `paxos.runtime` without a node: received envelopes are only recorded."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from paxos import Envelope, HeartbeatNode, Identity, Quorums, Timing
from paxos._engine.decision_service import DecisionService
from paxos.machine import Machine, Ready
from paxos.runtime import TLS, Address, Cluster, NodeServer
from paxos.runtime._driver.disk_thread import DiskThread
from paxos.runtime._driver.loop import running


class Ear(DecisionService):
    """A stand-in for a node's service, which passes on what it receives."""

    deadline = None
    hear: Callable[[Envelope[Any]], object]

    def receive(self, input: Any, now: float) -> None:
        if isinstance(input, Envelope):
            self.hear(input)

    def ready(self) -> Any:
        return Ready(None, (), (), ())


class Transport(NodeServer):
    """A node that only sends what it is given."""

    def send(self, envelope: Envelope[Any], /) -> None:
        self.world.send([envelope])


@asynccontextmanager
async def runtime_transport(
    identity: Identity,
    addresses: Mapping[str, Address],
    hear: Callable[[Envelope[Any]], object],
    tls: TLS | None = None,
) -> AsyncGenerator[Transport]:
    """Run it as `serve` runs a node."""
    members = dict(sorted(addresses.items()))
    cluster = Cluster(identity.cluster, members, Quorums.majority(members))
    node = HeartbeatNode[bytes].recover(identity, cluster.quorums, timing=Timing(), now=0.0)
    machine = Machine(node, 0.0)
    disk = DiskThread(lambda: None, Path("no folder"))

    def start(tasks: asyncio.TaskGroup) -> Transport:
        transport = Transport(cluster, machine, lambda state: None, disk, tasks, tls, lambda: 0.5)
        transport.world._service = ear = Ear(machine)
        ear.hear = hear
        return transport

    async with running(disk, start) as transport:
        yield transport
