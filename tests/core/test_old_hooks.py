"""Members that users override are called under their old and their new name."""

from inspect import unwrap
from unittest import mock

import pytest

from paxos._legacy.names import HOOKS, get_hook
from paxos.durable.disk import Directory, PosixDisk
from paxos.errors import MisuseError
from paxos.log.entries import NO_OP
from paxos.state_machine import Replica, StateMachine, TypedStateMachine
from paxos.testing.transport_bench import TransportBench

OWNERS = {
    "install": Replica,
    "make_dir": PosixDisk,
    "on_new_cluster": TypedStateMachine,
    "open_dir": PosixDisk,
    "snapshot_is_stable": StateMachine,
    "sync_dir": PosixDisk,
    "time_limit": TransportBench,
}


@pytest.mark.parametrize("name", HOOKS)
def test_the_old_name_reads_the_new_member(name):
    old = getattr(OWNERS[name], HOOKS[name])
    new = getattr(OWNERS[name], name)
    assert unwrap(old) == unwrap(new)


@pytest.mark.parametrize("name", HOOKS)
@pytest.mark.parametrize("uses_old_name", [True, False])
def test_an_override_is_found_under_either_name(name, uses_old_name):
    def override(self): ...

    subclass = type("Own", (OWNERS[name],), {HOOKS[name] if uses_old_name else name: override})
    assert get_hook(subclass, name) is override


def test_an_override_under_the_old_name_can_call_super(tmp_path):
    synced = []

    class OldDisk(PosixDisk):
        def sync_folder(self, folder):
            super().sync_folder(folder=folder)
            synced.append(folder)

    with Directory(OldDisk(), tmp_path) as directory:
        directory.sync()
    assert len(synced) == 1


def test_a_proxy_that_overrides_an_old_name_is_not_bypassed(tmp_path):
    synced = []

    class Proxy:
        def __getattr__(self, name):
            return getattr(PosixDisk(), name)

        def sync_folder(self, folder):
            synced.append(folder)

    with Directory(Proxy(), tmp_path) as directory:
        directory.sync()
    assert len(synced) == 1


def test_an_old_name_can_be_replaced_on_an_instance(tmp_path):
    synced = []
    disk = PosixDisk()
    disk.sync_folder = synced.append
    with Directory(disk, tmp_path) as directory:
        directory.sync()
    assert len(synced) == 1


@pytest.mark.parametrize("name", ["install", "make_dir", "on_new_cluster", "open_dir", "sync_dir"])
def test_an_old_method_can_be_patched_with_autospec(name):
    owner = StateMachine if name == "on_new_cluster" else OWNERS[name]
    with mock.patch.object(owner, HOOKS[name], autospec=True) as patched:
        get_hook(owner, name)("self", "argument")
    patched.assert_called_once_with("self", "argument")
    assert get_hook(owner, name) is vars(owner)[name]


def test_calling_an_old_method_runs_an_override_of_the_new_one():
    class NewDisk(PosixDisk):
        def open_dir(self, path):
            return 7

    assert NewDisk().open_folder("anywhere") == 7


def test_a_machine_can_declare_its_snapshots_unstable(monkeypatch):
    class Tally(TypedStateMachine):
        total: int = 0

    replica = Replica(Tally)
    monkeypatch.setattr(Tally, "snapshot_stays", False)
    replica.snapshot()
    with pytest.raises(MisuseError, match="a snapshot is being taken"):
        replica.apply(0, NO_OP)
