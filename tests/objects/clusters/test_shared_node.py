"""With `join(shared=True)`, the workers of a host take turns to run its node.

A lock belongs to its handle, so each block here competes as a process of its own would.
`tests/examples/test_shop.py` runs real workers, and kills them.
"""

import asyncio
import gc
import importlib.util
import logging
import shutil
import signal
import sys
from contextlib import AsyncExitStack, asynccontextmanager, closing
from dataclasses import replace
from itertools import pairwise
from types import SimpleNamespace

import pytest

from paxos import FaultError, MisuseError, Quorums
from paxos.cli import main
from paxos.durable.disk import Directory, PosixDisk, Reservation
from paxos.objects import connect, join
from paxos.runtime import Cluster, write_cluster_file
from paxos.runtime._data_dir import node_ids
from paxos.runtime._server import shared_node
from paxos.runtime._server.shared_node import FIRST_RETRY_DELAY, MAX_RETRY_DELAY
from paxos.state_machine import TypedStateMachine, command
from runtime.config.test_certificates import files_in
from runtime.event_loop import in_event_loop, on_real_sockets, until
from runtime.loopback import free_addresses
from runtime.virtual_disk import VirtualDisk

TAKEOVER_TIME = 2.0


@pytest.fixture(autouse=True)
def without_threads(monkeypatch):
    monkeypatch.setattr(shared_node, "off_the_loop", VirtualDisk.run_blocking)


class Seats(TypedStateMachine):
    owners: dict[str, str]

    @command
    def book(self, seat: str, name: str) -> None:
        self.owners[seat] = name


class Rooms(TypedStateMachine):
    guests: list[str]


CLINIC = """
from paxos.state_machine import TypedStateMachine, command, query

class Clinic(TypedStateMachine):
    visits: list[str]

    @command
    def visit(self, note: str) -> None:
        self.visits = [*self.visits, note]

    @query
    def fees(self) -> int:
        return self.fee() * len(self.visits)

    def fee(self) -> int:
        return 20
"""


@pytest.fixture
def deploy(tmp_path, monkeypatch):
    """Replace the file of a class, and import it as a new worker would."""

    def deploy(code):
        path = tmp_path / "clinic.py"
        path.write_text(code)
        module = importlib.util.module_from_spec(
            importlib.util.spec_from_file_location("clinic", path)
        )
        monkeypatch.setitem(sys.modules, "clinic", module)
        exec(compile(code, path, "exec"), vars(module))  # noqa: S102 - a cached file may be stale
        return module.Clinic

    return deploy


class Worker:
    """One block of `join`, in its own task."""

    def __init__(self, opening):
        self.cluster = None
        self._ending = asyncio.Event()
        self._task = asyncio.create_task(self._run(opening))

    async def _run(self, opening):
        async with opening as self.cluster:
            await self._ending.wait()

    @property
    def server(self):
        return self.cluster._shared_node.server

    async def end(self):
        self._ending.set()
        await self._task


class Hosts:
    def __init__(self, root, settings, stack):
        self.root = root
        self.settings = settings
        self._stack = stack

    def join(self, node, directory=None, **options):
        return join(self.settings, node, data_dir=self.root / (directory or node), **options)

    async def start(self, node, **options):
        worker = Worker(self.join(node, shared=True, **options))
        self._stack.push_async_callback(worker.end)
        await until(lambda: worker.cluster is not None, timeout=0.01)
        return worker


@asynccontextmanager
async def hosts_of(root, nodes):
    with free_addresses(len(nodes)) as addresses:
        members = dict(zip(nodes, addresses, strict=True))
        settings = Cluster("shop", members, Quorums.majority(nodes), is_log=True)
        async with AsyncExitStack() as stack:
            yield Hosts(root, settings, stack)


async def until_ready(worker):
    while await worker.cluster.not_ready_reason():  # noqa: ASYNC110 - in virtual time
        await asyncio.sleep(0.1)


async def holder_among(workers):
    await until(lambda: any(worker.server for worker in workers))
    (holder,) = [worker for worker in workers if worker.server]
    return holder


def errors_in(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR]


@pytest.mark.parametrize("nodes", ["A", "ABC"])
@in_event_loop
async def test_losing_the_race_of_a_first_start_is_no_error(tmp_path, caplog, nodes):
    async with hosts_of(tmp_path, nodes) as hosts:
        workers = [await hosts.start(node) for node in nodes * 3]
        counts = [await worker.cluster.counter("hits").add() for worker in workers]
        for worker in workers:
            await until_ready(worker)
        assert sum(worker.server is not None for worker in workers) == len(nodes)
    assert counts == list(range(1, len(workers) + 1))
    assert errors_in(caplog) == []


@in_event_loop
async def test_calls_wait_for_the_cluster_beyond_the_default_timeout(tmp_path):
    async with hosts_of(tmp_path, "AB") as hosts:
        first = await hosts.start("A")
        call = asyncio.create_task(first.cluster.counter("hits").add())
        await asyncio.sleep(30)
        assert "B" in await first.cluster.not_ready_reason()
        await hosts.start("B")
        assert await call == 1


@in_event_loop
async def test_a_mirror_loads_in_the_background_at_a_first_start(tmp_path, request):
    def handler(*_):
        pass

    earlier = signal.signal(signal.SIGTERM, handler)
    request.addfinalizer(lambda: signal.signal(signal.SIGTERM, earlier))
    async with hosts_of(tmp_path, "AB") as hosts:
        first = await hosts.start("A")
        async with asyncio.timeout(2.1):
            mirror = await first.cluster.dict[str, int]("flags").mirror(wait=2)
        await asyncio.sleep(30)
        assert signal.getsignal(signal.SIGTERM) is handler
        assert not mirror.is_connected
        await hosts.start("B")
        await until(lambda: mirror.is_connected)
        assert mirror == {}


@pytest.mark.parametrize("nodes", ["A", "ABC"])
@in_event_loop
async def test_the_others_keep_their_locks_and_mirrors_through_each_takeover(tmp_path, nodes):
    async with hosts_of(tmp_path, nodes) as hosts:
        for node in nodes[1:]:
            await hosts.start(node)
        holder = await hosts.start("A")
        await holder_among([holder])
        others = [await hosts.start("A") for _ in range(3)]
        locks = {each: await each.cluster.acquire(str(id(each))) for each in others}
        mirrors = {each: await each.cluster.dict[str, int]("flags").mirror() for each in others}
        while others:
            await holder.end()
            await until(lambda: any(each.server for each in others), TAKEOVER_TIME)
            await others[0].cluster.dict[str, int]("flags").set("left", len(others))
            await until(lambda: all(mirrors[each].get("left") == len(others) for each in others))
            assert not any(locks[each].is_lost for each in others)
            holder = await holder_among(others)
            others.remove(holder)


@in_event_loop
async def test_a_worker_that_is_closing_does_not_take_over(tmp_path):
    async with hosts_of(tmp_path, "A") as hosts:
        holder = await hosts.start("A")
        await until_ready(holder)
        other = await hosts.start("A")
        await other.cluster.close()
        await holder.end()
        await asyncio.sleep(2 * TAKEOVER_TIME)
        assert "does not answer" in await other.cluster.not_ready_reason()


@in_event_loop
async def test_a_worker_takes_over_from_a_plain_join(tmp_path):
    async with hosts_of(tmp_path, "A") as hosts:
        async with hosts.join("A") as plain:
            await plain.counter("hits").add()
            worker = await hosts.start("A")
            await until_ready(worker)
            assert worker.server is None
            assert await plain.not_ready_reason() == ""
        assert await worker.cluster.counter("hits").get() == 1


@in_event_loop
async def test_a_tool_that_has_locked_the_directory_only_delays_the_node(tmp_path, caplog):
    async with hosts_of(tmp_path, "A") as hosts:
        async with hosts.join("A"):
            pass
        (tmp_path / "A" / "lock").unlink()  # so that the reservation succeeds
        with Directory(PosixDisk(), tmp_path / "A") as directory:
            assert directory.lock(shared=True)
            worker = await hosts.start("A")
            await asyncio.sleep(5)
        await until_ready(worker)
    assert errors_in(caplog) == []


@pytest.mark.long
@in_event_loop
async def test_a_node_that_cannot_start_is_reported_and_retried_with_a_backoff(tmp_path, caplog):
    async with hosts_of(tmp_path, "ABC") as hosts:
        right = {node: await hosts.start(node, machine=Seats) for node in "ABC"}
        await right["B"].cluster.call(Seats.book.call("12A", "Alice"))
        await asyncio.sleep(1)
        await right["A"].end()
        wrong = await hosts.start("A", machine=Rooms)
        times = []
        for count in range(1, 9):
            await until(lambda: len(errors_in(caplog)) == count)  # noqa: B023 - awaited at once
            times.append(asyncio.get_running_loop().time())
        assert await wrong.cluster.counter("hits").add() == 1
        assert "holds the state of" in await wrong.cluster.not_ready_reason()
        await until_ready(await hosts.start("A", machine=Seats))
        assert "other code" in await wrong.cluster.not_ready_reason()
    delays = [round(later - earlier) for earlier, later in pairwise(times)]
    assert delays == [min(FIRST_RETRY_DELAY * 2**count, MAX_RETRY_DELAY) for count in range(7)]
    assert "node A cannot run" in errors_in(caplog)[0]


@in_event_loop
async def test_a_node_that_fails_leaves_its_worker_running_with_its_locks(tmp_path, caplog):
    async with hosts_of(tmp_path, "ABC") as hosts:
        worker, _, _ = [await hosts.start(node) for node in "ABC"]
        async with worker.cluster.lock("invoices") as held:
            await until_ready(worker)
            worker.server.world.fail(RuntimeError("a bug"))
            await until(lambda: errors_in(caplog))
            await until_ready(worker)
            assert await worker.cluster.counter("hits").add(holding=held) == 1
    assert "a bug" in errors_in(caplog)[0]


@in_event_loop
async def test_a_directory_that_has_vanished_is_not_created_again(tmp_path, caplog):
    (tmp_path / "A").mkdir()
    async with hosts_of(tmp_path, "A") as hosts:
        with closing(Reservation.take(tmp_path / "A")):
            await hosts.start("A")
            await asyncio.sleep(1)
            shutil.rmtree(tmp_path / "A")
        await until(lambda: len(errors_in(caplog)) == 3)
    assert list(tmp_path.iterdir()) == []


@in_event_loop
async def test_every_worker_learns_why_the_node_is_not_ready(tmp_path):
    def broken_check():
        raise KeyError("\udc80")

    async with hosts_of(tmp_path, "A") as hosts:
        workers = [await hosts.start("A") for _ in range(2)]
        holder = await holder_among(workers)
        await until_ready(holder)
        reasons = ["warming up"]
        holder.server.add_readiness_check(lambda: "".join(reasons))
        holder.server.add_readiness_check(broken_check)
        for worker in workers:
            assert await worker.cluster.not_ready_reason() == "warming up"
        reasons.clear()
        for worker in workers:
            assert "KeyError" in await worker.cluster.not_ready_reason()


@in_event_loop
async def test_a_takeover_reports_the_code_that_runs_and_not_a_newer_file(tmp_path, deploy):
    async with hosts_of(tmp_path, "A") as hosts:
        holder = await hosts.start("A", machine=deploy(CLINIC))
        await until_ready(holder)
        other = await hosts.start("A", machine=deploy(CLINIC))
        edited = deploy(CLINIC.replace("20", "30"))
        await holder.end()
        await until_ready(await holder_among([other]))
        reloaded = await hosts.start("A", machine=edited)
        assert "other code" in await reloaded.cluster.not_ready_reason()


@pytest.mark.parametrize(
    ("old", "new", "is_edit"),
    [
        ("note]", "note][-3:]", True),
        ("    visits:", "    version = 2\n    visits:", True),
        ("* len", "+ len", True),
        ("return 20", "return 30", True),
        ("def fees", "def costs", True),
        ("    visits:", "    # a comment\n    visits:", True),
        ("20", "20", False),
    ],
)
@in_event_loop
async def test_the_node_of_an_old_worker_does_not_vouch_for_an_edit(
    tmp_path, deploy, old, new, is_edit
):
    async with hosts_of(tmp_path, "A") as hosts:
        holder = await hosts.start("A", machine=deploy(CLINIC))
        await until_ready(holder)
        reloaded = await hosts.start("A", machine=deploy(CLINIC.replace(old, new)))
        reason = await reloaded.cluster.not_ready_reason()
        assert "other code" in reason if is_edit else reason == ""
        await holder.end()
        await until_ready(reloaded)


@in_event_loop
async def test_an_edit_is_logged_once_even_if_nobody_asks(tmp_path, deploy, caplog):
    async with hosts_of(tmp_path, "A") as hosts:
        await until_ready(await hosts.start("A", machine=deploy(CLINIC)))
        reloaded = await hosts.start("A", machine=deploy(CLINIC.replace("20", "30")))
        await until(lambda: "other code" in caplog.text)
        assert await reloaded.cluster.not_ready_reason()
    assert caplog.text.count("other code") == 1


@in_event_loop
async def test_a_plain_node_reports_the_queries_that_it_runs_and_not_a_newer_file(tmp_path, deploy):
    async with hosts_of(tmp_path, "A") as hosts, hosts.join("A", machine=deploy(CLINIC)):
        edited = await hosts.start("A", machine=deploy(CLINIC.replace("20", "30")))
        assert "other code" in await edited.cluster.not_ready_reason()
        await until_ready(await hosts.start("A", machine=deploy(CLINIC)))


@pytest.mark.parametrize("directory", ["new", "copy", "missing/parent"])
@in_event_loop
async def test_a_worker_is_not_ready_with_the_node_of_another_directory(
    tmp_path, caplog, directory
):
    async with hosts_of(tmp_path, "A") as hosts:
        await until_ready(await hosts.start("A"))
        shutil.copytree(tmp_path / "A", tmp_path / "copy")
        stranger = await hosts.start("A", directory=directory)
        await until(lambda: "does not run from" in caplog.text)
        for count in 1, 2:
            assert "does not run from" in await stranger.cluster.not_ready_reason()
            assert await stranger.cluster.counter("hits").add() == count
    assert len([error for error in errors_in(caplog) if "does not run from" in error]) == 1


@in_event_loop
async def test_a_worker_still_knows_its_node_once_the_directory_is_gone(tmp_path):
    async with hosts_of(tmp_path, "A") as hosts:
        worker = await hosts.start("A")
        await until_ready(worker)
        (tmp_path / "A").rename(tmp_path / "moved")
        assert await worker.cluster.not_ready_reason() == ""
        (tmp_path / "A").mkdir()
        assert "does not run from" in await worker.cluster.not_ready_reason()


@in_event_loop
async def test_another_path_to_the_same_directory_is_no_mismatch(tmp_path, caplog):
    async with hosts_of(tmp_path, "A") as hosts:
        await until_ready(await hosts.start("A"))
        (tmp_path / "link").symlink_to("A")
        await until_ready(await hosts.start("A", directory="link"))
    assert errors_in(caplog) == []


def test_the_same_inode_on_another_volume_or_host_is_another_directory(tmp_path, monkeypatch):
    def ids_on(host, device):
        (tmp_path / "boot_id").write_text(host)
        root = SimpleNamespace(stat=lambda: SimpleNamespace(st_dev=device, st_ino=2))
        return node_ids.directory_ids(root)

    monkeypatch.setattr(node_ids, "BOOT_ID_FILE", tmp_path / "boot_id")
    ours = ids_on("first", device=1)
    assert not node_ids.differ(ours, ids_on("first", device=1))
    assert node_ids.differ(ours, ids_on("first", device=2))
    assert node_ids.differ(ours, ids_on("clone", device=1))


def test_a_worker_that_may_not_see_its_directory_does_not_guess(tmp_path):
    def refuse():
        raise PermissionError

    unknown = node_ids.directory_ids(SimpleNamespace(stat=refuse))
    assert not node_ids.differ(unknown, node_ids.directory_ids(tmp_path))


@in_event_loop
async def test_a_worker_is_not_ready_if_its_node_belongs_to_a_new_cluster(tmp_path, caplog):
    async with hosts_of(tmp_path, "A") as hosts:
        async with hosts.join("A"):
            worker = await hosts.start("A")
            await worker.cluster.counter("hits").add()
            await until_ready(worker)
        for path in (tmp_path / "A").iterdir():
            path.unlink()
        await holder_among([worker])
        await asyncio.sleep(5)
        for _ in range(2):
            assert "belongs to cluster" in await worker.cluster.not_ready_reason()
    assert len([error for error in errors_in(caplog) if "belongs to cluster" in error]) == 1


@pytest.mark.parametrize("has_node", [True, False])
@in_event_loop
async def test_a_worker_that_has_been_ready_obeys_its_timeout_in_an_outage(tmp_path, has_node):
    async with hosts_of(tmp_path, "AB") as hosts:
        worker, peer = [await hosts.start(node) for node in "AB"]
        await holder_among([worker])
        if not has_node:
            worker = await hosts.start("A")
        await until_ready(worker)
        await peer.end()
        with pytest.raises(FaultError):
            await asyncio.wait_for(worker.cluster.counter("hits").add(), 10.1)


@in_event_loop
async def test_a_node_that_is_retried_leaves_no_state_in_its_worker(tmp_path, request):
    def machines():
        return sum(type(each) is Seats for each in gc.get_objects())

    gc.collect()
    gc.disable()  # as in a process that allocates little
    request.addfinalizer(gc.enable)
    async with hosts_of(tmp_path, "A") as hosts:
        await until_ready(await hosts.start("A", directory="real"))
        async with hosts.join("A", machine=Seats, shared=True) as cluster:
            before = machines()
            await asyncio.sleep(10)
            assert "is taken" in cluster._shared_node.failure
            assert machines() == before


@on_real_sockets
async def test_every_worker_uses_the_certificate_of_its_node(tmp_path):
    async with hosts_of(tmp_path, "A") as hosts:
        hosts.settings = replace(hosts.settings, tls=files_in(tmp_path))
        write_cluster_file(tmp_path / "cluster.toml", hosts.settings)
        assert main(["certs", "--cluster", str(tmp_path / "cluster.toml")]) == 0
        (tmp_path / "client.pem").unlink()
        for count in 1, 2:
            worker = await hosts.start("A")
            assert await worker.cluster.counter("hits").add() == count
            await until_ready(worker)


@in_event_loop
async def test_the_default_note_of_a_lock_is_the_node(tmp_path):
    async with hosts_of(tmp_path, "A") as hosts:
        cluster = (await hosts.start("A")).cluster
        async with cluster.lock("invoices"):
            assert [claim.note for claim in await cluster.contenders("invoices")] == ["A"]


@in_event_loop
async def test_even_the_worker_with_the_node_cannot_read_locally(tmp_path):
    async with hosts_of(tmp_path, "A") as hosts:
        worker = await hosts.start("A", machine=Seats)
        await until_ready(worker)
        with pytest.raises(MisuseError, match="with `shared=True`"):
            await worker.cluster.read_local(Seats, lambda seats: len(seats.owners))


@in_event_loop
async def test_a_client_has_no_node_to_check(tmp_path):
    async with hosts_of(tmp_path, "A") as hosts, connect(hosts.settings) as cluster:
        with pytest.raises(MisuseError, match="open the cluster with `join`"):
            await cluster.not_ready_reason()


@pytest.mark.parametrize(
    ("node", "options", "message"),
    [("A", {"network": object()}, "omit either"), ("Z", {}, "Z"), ("A", {"machine": int}, "int")],
)
@in_event_loop
async def test_wrong_arguments_are_raised_instead_of_logged(tmp_path, node, options, message):
    async with hosts_of(tmp_path, "A") as hosts:
        with pytest.raises(MisuseError, match=message):
            async with hosts.join(node, shared=True, **options):
                pass
