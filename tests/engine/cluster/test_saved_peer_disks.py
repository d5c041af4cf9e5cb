"""The file `peer-disks` keeps its meaning in each form that a release has written.

Never edit these bytes. In each file, node A has recorded batches 10 to 20 of run 1 of node C.
"""

import pytest

from engine.cluster.test_rollback_detection import is_sound
from engine.service_cluster import Cluster
from paxos._engine.cluster.rollback_detection import PeerDisks
from paxos._wire.peers import DiskPosition
from paxos._wire.protocol import RefusalKind

OWN = "A", "of A"
MAX = b"\xcf\x7f\xff\xff\xff\xff\xff\xff\xff"
KEY_OF_C = b"\x92\xa1C\xa4of C"
RECORD = KEY_OF_C + b"\x94\x01\x0a\x14\x00"
STALE_MARK = b"\x92\xa1A\xa4of A\x94\x00" + 3 * MAX
LINEAGE = b"\x91\x93\x07\x01\x01"

HEALTHY = {
    "0.2.0": b"\x81" + KEY_OF_C + b"\x93\x01\x0a\x14",
    "0.3.0": b"\x81" + KEY_OF_C + b"\x94\x01\x0a\x14\x14",
    "since 0.4.0": b"\x92\x81" + RECORD + LINEAGE,
}
STALE = {
    "0.3.0 to 0.11.0": b"\x82" + RECORD + STALE_MARK,
    "since 0.12.0": b"\x92\x82" + RECORD + STALE_MARK + LINEAGE,
}


def after_restarts(data, count):
    for run in range(count):
        data = PeerDisks(data, OWN).start(run + 100, began=5).note
    return PeerDisks(data, OWN)


@pytest.mark.parametrize("restarts", [0, 2])
@pytest.mark.parametrize("form", HEALTHY | STALE)
def test_a_peer_that_lacks_recorded_batches_is_refused(form, restarts):
    disks = after_restarts((HEALTHY | STALE)[form], restarts)
    assert not is_sound(disks, 2, 19, 19)
    assert is_sound(disks, 2, 20, 20)


@pytest.mark.parametrize("restarts", [0, 2])
@pytest.mark.parametrize("form", HEALTHY | STALE)
def test_only_a_node_that_was_marked_stale_is_stale(form, restarts):
    assert after_restarts((HEALTHY | STALE)[form], restarts).is_outdated == (form in STALE)


@pytest.mark.parametrize("form", STALE)
def test_a_node_that_was_marked_stale_never_leads(form):
    cluster = Cluster("A", disks=PeerDisks(STALE[form], OWN))
    cluster.run(60)
    assert not cluster["A"].leads


def test_a_mark_among_many_records_is_read():
    others = [b"\x92\xa1%c\xa1x\x94\x01\x0a\x14\x00" % letter for letter in b"abcdefghijklmno"]
    assert PeerDisks(b"\xde\x00\x10" + b"".join(others) + STALE_MARK, OWN).is_outdated


def test_a_disk_that_0_2_0_has_refused_for_good_stays_refused():
    disks = after_restarts(b"\x81" + KEY_OF_C + b"\x93\x00" + 2 * MAX, count=1)
    assert not is_sound(disks, 1, 10, 100)


def test_the_lineage_is_read():
    report = PeerDisks(HEALTHY["since 0.4.0"], OWN).report("B", synced=5)
    assert report.lineage == (DiskPosition(7, 1, 5),)


def test_the_current_forms_are_written():
    disks = PeerDisks(HEALTHY["since 0.4.0"], OWN)
    assert disks.encode() == HEALTHY["since 0.4.0"]
    assert disks.refused(RefusalKind.STALE_DIRECTORY).note == STALE["since 0.12.0"]


@pytest.mark.parametrize("form", HEALTHY)
def test_a_truncated_file_counts_as_empty(form):
    data = HEALTHY[form]
    for length in range(len(data)):
        assert PeerDisks(data[:length], OWN).encode() == PeerDisks().encode()
