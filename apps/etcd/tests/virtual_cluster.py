"""Three nodes in one process and in virtual time, so that no result depends on the machine."""

import asyncio
import json
import random
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path

from paxos import Quorums, Timing
from paxos.proof.sim.simulated_disk import SimulatedDisk
from paxos.runtime import Address, Cluster, serve_log
from paxos.testing import VirtualLoop
from paxos.testing._virtual_network import HOST, Host, on
from paxos.testing._virtual_threads import VirtualDiskThread
from paxos_etcd.admission import follow_membership
from paxos_etcd.api import Api
from paxos_etcd.exchange import Exchange
from paxos_etcd.grpc import PREFIX
from paxos_etcd.leases import LeaseClock
from paxos_etcd.limits import Limits
from paxos_etcd.machine import Store
from paxos_etcd.maintenance import Maintenance
from paxos_etcd.metrics import Metrics
from paxos_etcd.node import StoreNode
from paxos_etcd.routes import Routes
from paxos_etcd.server import COMMAND_BYTES
from paxos_etcd.service import Service
from paxos_etcd.tasks import race

TIMEOUT = 600


class MeteredLoop(VirtualLoop):
    """A virtual loop on which the functions from `metered` take time."""

    busy = 0.0
    longest_step = 0.0
    """The most time that one iteration has taken."""

    def time(self):
        return super().time() + self.busy

    def metered(self, function, seconds):
        def call(*arguments, **options):
            self.busy += seconds
            return function(*arguments, **options)

        return call

    def _run_once(self):
        before = self.busy
        super()._run_once()
        self.longest_step = max(self.longest_step, self.busy - before)


class Call(Exchange):
    """A request whose client is in this process, and reads at once."""

    has_trailers = True

    def __init__(self, routes, path, content_type):
        super().__init__(b"POST", path.encode(), {b"content-type": content_type})
        self.body = bytearray()
        self.trailers = {}
        self.parts = asyncio.Queue()
        self.task = asyncio.create_task(routes.serve_client(self))

    def send(self, message):
        body = message.SerializeToString()
        self.parts.put_nowait(PREFIX.pack(False, len(body)) + body)

    def messages(self, kind):
        found = []
        start = 0
        while start < len(self.body):
            _, length = PREFIX.unpack_from(self.body, start)
            start += PREFIX.size + length
            found.append(kind.FromString(bytes(self.body[start - length : start])))
        return found

    async def read(self):
        return await self.parts.get()

    def start(self, status, headers):
        self.has_started = True

    async def writable(self):
        pass

    async def write(self, data):
        self.body += data

    def finish(self, trailers=()):
        self.trailers = dict(trailers)

    async def disconnected(self):
        await asyncio.Future()


class VirtualNode:
    def __init__(self, node):
        self.node = node
        self.host = Host(node.node_id)
        self.service = Service(node)
        api = Api(node, Maintenance(node, Path(), "http"))
        self._routes = Routes(api, Metrics(api))

    def grpc(self, path, *requests):
        """Start a gRPC call."""
        with on(self.host):
            call = Call(self._routes, path, b"application/grpc")
        for request in requests:
            call.send(request)
        return call

    def post(self, path, **request):
        """Start a call of the JSON gateway."""
        with on(self.host):
            call = Call(self._routes, f"/v3/{path}", b"application/json")
        call.parts.put_nowait(json.dumps(request).encode())
        call.parts.put_nowait(b"")
        return call

    async def __call__(self, path, **request):
        """Return the response of the JSON gateway, which may be an error."""
        call = self.post(path, **request)
        await call.task
        return json.loads(call.body)


class VirtualCluster:
    def __init__(self):
        self.nodes = {}
        self.network = asyncio.get_running_loop().network

    @property
    def leader(self):
        (leader,) = (it for it in self.nodes.values() if it.node.server.leads)
        return leader

    @property
    def follower(self):
        return next(it for it in self.nodes.values() if not it.node.server.leads)

    def cut(self, node):
        self.network.cuts.add(frozenset({node.host.name}))

    def heal(self):
        self.network.heal(self.network.cuts)


@asynccontextmanager
async def _running(cluster, name, limits, rng):
    clock = LeaseClock()
    options = {"disk": SimulatedDisk(), "worker": VirtualDiskThread, "jitter": rng.random}
    serving = serve_log(cluster, f"/{name}", lambda: Store(clock.left), node_id=name, **options)
    async with serving as server, AsyncExitStack() as stack:
        open_client = server.client
        server.client = lambda **options: open_client(**options, rng=rng)
        node = StoreNode(server, clock, f"http://{name}", limits)
        stack.push_async_callback(node.sessions.close)
        yield node


async def _run(test, limits, seed, timing):
    addresses = {name: Address(HOST, port) for port, name in enumerate("ABC", 1)}
    settings = {"timing": Timing(**timing, seed=seed), "value_bytes": COMMAND_BYTES, "is_log": True}
    cluster = Cluster("etcd", addresses, Quorums.majority("ABC"), **settings)
    virtual = VirtualCluster()
    virtual.network.rng = rng = random.Random(seed)

    async def serve(name, configuration):
        async with _running(configuration, name, limits, rng) as node:
            virtual.nodes[name] = VirtualNode(node)
            await race(node.run(), follow_membership(node), node.server.removed())
            del virtual.nodes[name]

    def start(name, port=None):
        """Start a node with an empty disk. With a port, it joins."""
        configuration = cluster
        if port is not None:
            configuration = replace(
                cluster,
                addresses=addresses | {name: Address(HOST, port)},
                quorums=Quorums.majority(sorted(addresses.keys() - {name})),
                joining=frozenset({name}),
            )
        with on(Host(name)):
            tasks.append(group.create_task(serve(name, configuration)))

    virtual.start = start
    async with asyncio.timeout(TIMEOUT), asyncio.TaskGroup() as group:
        tasks = []
        for name in addresses:
            start(name)
        await until(lambda: len(virtual.nodes) == len(addresses))
        await until(lambda: not any(it.node.no_data_reason() for it in virtual.nodes.values()))
        await asyncio.sleep(2)  # for the first leader to settle
        await test(virtual)
        for task in tasks:
            task.cancel()


def run_with_cluster(test, limits=Limits(), seed=0, **timing):  # noqa: B008 - it is frozen
    """Run `test(cluster)`, by default with the library's election timeout."""
    print("seed", seed)  # noqa: T201 - pytest shows it after a failure
    with asyncio.Runner(loop_factory=MeteredLoop) as runner:
        runner.run(_run(test, limits, seed, timing))


async def until(holds):
    while not holds():  # noqa: ASYNC110 - the time is virtual
        await asyncio.sleep(0.01)
