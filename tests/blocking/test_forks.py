"""A cluster that was opened before a fork works in the child, and the parent is not disturbed."""

import os
import subprocess
import sys
from concurrent.futures import Future
from contextlib import nullcontext
from pathlib import Path

import pytest

from paxos import blocking
from paxos.cli import main
from paxos.objects._mirror import follower
from paxos.runtime import Address
from paxos.runtime._sockets import dial
from paxos.state_machine import TypedStateMachine, command, query
from runtime.loopback import free_addresses
from support.hosts import poll

PROGRAM = Path(__file__).with_name("forking.py")
SCENARIOS = [
    "objects_from_before_the_fork_work",
    "a_child_continues_in_the_middle_of_a_batch",
    "a_mirror_stays_current_in_children",
    "children_have_their_own_sessions",
    "a_child_inherits_no_lock_job_or_key",
    "a_child_cannot_settle_the_handles_of_its_parent",
    "a_grandchild_reconnects_too",
    "multiprocessing_works",
    "a_fork_may_interrupt_calls_of_other_threads",
]
TLS = '[tls]\nauthority = "ca.pem"\ncertificate = "{node}.pem"\nkey = "{node}.key"\n'

pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")


@pytest.fixture
def file(tmp_path):
    with free_addresses(1) as (address,):
        path = tmp_path / "cluster.toml"
        path.write_text(f'cluster = "shop"\nmode = "log"\nnodes.A.address = "{address}"\n')
        yield path


def run(file, how, *words):
    arguments = [sys.executable, "-W", "ignore::DeprecationWarning", PROGRAM, how, *words]
    with blocking.join(file, "A") if how == "connect" else nullcontext():
        ran = subprocess.run(
            arguments, cwd=file.parent, capture_output=True, text=True, timeout=120, check=False
        )
    errors = [line for line in ran.stderr.splitlines() if "bootstrapping a new" not in line]
    assert (ran.returncode, errors) == (0, []), ran.stderr


def status_of_child(function):
    if not (child := os.fork()):
        try:
            os._exit(0 if function() else 1)
        finally:
            os._exit(2)
    return os.waitpid(child, 0)[1]


def test_a_client_reconnects_in_the_child(file):
    with blocking.join(file, "A"), blocking.connect(file) as cluster:
        hits = cluster.counter("hits")
        assert hits.add() == 1
        assert status_of_child(lambda: hits.add() == 2) == 0
        assert hits.add() == 3


def test_the_first_read_of_a_mirror_in_a_child_catches_up(file, monkeypatch):
    def reads_a_later_write():
        with blocking.connect(file) as other:
            other.dict[str, bool]("flags").set("beta", True)
        return mirror.get("beta") is True

    monkeypatch.setattr(follower, "RESUME_TIMEOUT", 60)  # the host may be busy
    with blocking.join(file, "A") as cluster:
        mirror = cluster.dict[str, bool]("flags").mirror()
        assert status_of_child(reads_a_later_write) == 0


def test_a_child_loads_a_mirror_that_its_parent_could_not(file):
    def loads():
        with pytest.raises(blocking.UnreachableError, match="not loaded yet"):
            len(mirror)
        with blocking.join(file, "A") as node:
            node.dict[str, bool]("flags").set("beta", True)
            poll(lambda: mirror.is_connected and mirror == {"beta": True})
        return True

    with blocking.connect(file) as cluster:
        mirror = cluster.dict[str, bool]("flags").mirror(wait=0)
        assert status_of_child(loads) == 0


def test_a_child_holds_locks_under_its_own_pid_with_the_session_ttl_of_its_parent(file):
    def hold():
        with lock:
            (holder,) = cluster.list_locks()[0].holders
            return (holder.pid, cluster._inner._session_ttl) == (os.getpid(), 30)

    with blocking.join(file, "A", session_ttl=30) as cluster:
        with (lock := cluster.semaphore("gpu", limit=2)):
            pass
        assert status_of_child(hold) == 0


class Tally(TypedStateMachine):
    total: int = 0

    @command
    def add(self) -> None:
        self.total += 1

    @query
    def get(self) -> int:
        return self.total


def test_a_watch_of_a_state_machine_continues_in_the_child(file):
    def sees_its_write():
        cluster.call(Tally.add.call())
        return next(started) == next(unstarted) == 2

    with blocking.join(file, "A", machine=Tally) as cluster:
        cluster.call(Tally.add.call())
        started = cluster.watch(Tally.get.call())
        unstarted = cluster.watch(Tally.get.call())
        assert next(started) == 1
        assert status_of_child(sees_its_write) == 0


@pytest.mark.long
@pytest.mark.parametrize(
    "scenario",
    [
        "a_child_cannot_finish_a_transaction_of_its_parent",
        "a_child_can_read_in_a_transaction_of_its_parent",
        "a_child_gets_its_own_error_from_a_transaction_of_its_parent",
    ],
)
def test_a_fork_inside_a_transaction(file, scenario):
    run(file, "connect", scenario)


def test_a_child_does_not_wait_for_a_dns_lookup_of_its_parent(monkeypatch):
    monkeypatch.setitem(dial._lookups, Address("localhost", 1), Future())
    assert status_of_child(lambda: not dial._lookups) == 0


@pytest.mark.long
def test_a_child_stays_with_the_cluster_id_of_its_parent(file):
    def is_refused():
        with pytest.raises(blocking.ClusterMismatchError):
            cluster.counter("hits").add()
        return True

    with blocking.connect(file) as cluster:
        with blocking.join(file, "A"):
            cluster.counter("hits").add()
        with blocking.join(file, "A", data_dir=file.parent / "new") as other:
            other.counter("hits").add()
            assert status_of_child(is_refused) == 0


@pytest.mark.long
@pytest.mark.parametrize("how", ["connect", "join"])
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_fork_scenarios_pass_with_threads(file, how, scenario):
    run(file, how, scenario)


@pytest.mark.long
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_fork_scenarios_pass_with_greenlets(file, scenario):
    run(file, "connect", scenario, "gevent-first")


@pytest.mark.long
@pytest.mark.parametrize("scenario", SCENARIOS[:2])
def test_fork_scenarios_pass_with_greenlets_in_the_child(file, scenario):
    run(file, "join", scenario, "gevent-in-child")


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
@pytest.mark.parametrize("how", ["connect", "join"])
def test_a_child_has_no_descriptors_of_the_parent(file, how):
    run(file, how, "a_child_has_no_descriptors_of_the_parent")


@pytest.mark.long
def test_the_child_of_a_node_uses_the_certificate_of_that_node(file):
    file.write_text(file.read_text() + TLS)
    assert main(["certs", "--cluster", str(file)]) == 0
    run(file, "join", "a_child_needs_neither_the_files_nor_the_directory")
