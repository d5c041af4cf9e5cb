"""The file that binds a joining node to its cluster."""

from pathlib import Path
from random import Random

import pytest

from paxos._engine.peers.affiliation import Affiliation
from paxos.durable import Owner
from paxos.proof.sim.disk_state import Drawn, old
from paxos.proof.sim.simulated_disk import SimulatedDisk
from paxos.runtime._data_dir.binding import BindingFile

OWNER = Owner("shop", "D", "d-joined")
BINDING = Affiliation("D", "d-joined", "00000000000000ab", True, (("A", "a"),))
VERSION_1 = (
    b"\x85\xa7node_id\xa1D\xabincarnation\xa8d-joined\xaacluster_id\xb000000000000000ab"
    b"\xacis_id_chosen\xc3\xa7members\x91\x92\xa1A\xa1a"
)
FILE_OF_VERSION_1 = bytes.fromhex("b5e81b22000000000000000100000058") + VERSION_1


def read(directory, data, owner=OWNER):
    (directory / "joined-cluster").write_bytes(data)
    return BindingFile(directory, None).read(owner)


def test_version_1_of_the_file_opens(tmp_path):
    assert read(tmp_path, FILE_OF_VERSION_1) == BINDING


def test_a_damaged_binding_is_ignored(tmp_path):
    assert read(tmp_path, FILE_OF_VERSION_1.replace(b"0ab", b"0ac")) is None


def test_the_binding_of_an_earlier_directory_is_ignored(tmp_path):
    assert read(tmp_path, FILE_OF_VERSION_1, Owner("shop", "D", "another")) is None


@pytest.mark.parametrize("seed", [1])
def test_a_binding_that_was_written_or_read_survives_any_power_cut(seed):
    path = Path("/data")
    disk = SimulatedDisk()
    disk.make_dir(path)
    disk.state = disk.state.flush()
    for moment in disk.moments_of(lambda: BindingFile(path, disk).write(BINDING)):
        for state in (moment, moment.power_cut(Drawn(Random(seed)))):
            restarted = SimulatedDisk(state)
            found = BindingFile(path, restarted).read(OWNER)
            restarted.power_cut(old)
            assert BindingFile(path, restarted).read(OWNER) == found
    disk.power_cut(old)
    assert BindingFile(path, disk).read(OWNER) == BINDING
