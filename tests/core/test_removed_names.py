"""An override under a removed name is refused, because the library would never call it."""

import pytest

from paxos.durable.disk import Directory, Disk, PosixDisk
from paxos.errors import MisuseError
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import Replica, StateMachine, TypedStateMachine
from paxos.testing import TransportSuite

REMOVED = [
    (StateMachine, "begin_anew", "on_new_cluster"),
    (StateMachine, "snapshot_stays", "snapshot_is_stable"),
    (TypedStateMachine, "begin_anew", "on_new_cluster"),
    (SQLiteStateMachine, "begin_anew", "on_new_cluster"),
    (Replica, "take_on", "install"),
    (Disk, "sync_folder", "sync_dir"),
    (PosixDisk, "make_folder", "make_dir"),
    (PosixDisk, "open_folder", "open_dir"),
    (PosixDisk, "sync_folder", "sync_dir"),
    (TransportSuite, "patience", "time_limit"),
]


@pytest.mark.parametrize(("base", "removed", "current"), REMOVED)
def test_an_override_is_refused_when_its_class_is_defined(base, removed, current):
    with pytest.raises(MisuseError, match=f"Own defines `{removed}`.*rename it to `{current}`"):
        type("Own", (base,), {removed: lambda self: None})


def test_an_override_in_a_mixin_is_refused():
    class Resets:
        def begin_anew(self, position): ...

    with pytest.raises(MisuseError, match="on_new_cluster"):
        type("Own", (Resets, TypedStateMachine), {})


def test_a_disk_without_a_base_class_is_refused_when_it_is_used(tmp_path):
    class Proxy:
        def __getattr__(self, name):
            return getattr(PosixDisk(), name)

        def sync_folder(self, folder): ...

    with pytest.raises(MisuseError, match="sync_dir"):
        Directory(Proxy(), tmp_path)
