"""The log's secret keeps a client from making corruption look harmless."""

from __future__ import annotations

import pytest

from durable.stores import SECRET
from paxos.durable.errors import CorruptError
from paxos.durable.segment_files import Manifest
from paxos.durable.segments import PAYLOAD_BYTES
from paxos.errors import MisuseError
from paxos.proof.sim.simulated_disk import SimulatedDisk
from write_ahead_log.test_write_ahead_log import (
    SECTOR,
    SEGMENT_BYTES,
    found_in,
    log_with,
    made,
    opened,
    segment,
)


def test_client_data_cannot_disguise_bit_rot_as_a_torn_write() -> None:
    """Who knows what `status` tells can give a log of his own the same owner, and look at it.

    A command that ends as a free sector does would pass for a write that was cut off.
    """
    disk = made(secret=b"a guess at it...")
    with opened(disk)[0] as log:
        log.append(b"one")
    free = disk.state.content(segment(1))[-PAYLOAD_BYTES:]
    disk = log_with(b"one", free)
    assert found_in(disk) == [b"one", free]
    disk = SimulatedDisk(disk.state.flip(segment(1), 2 * SECTOR + 100, 1))
    with pytest.raises(CorruptError, match="rot where the newest batch may have been"):
        opened(disk)


def test_a_secret_has_sixteen_bytes_and_is_not_revealed() -> None:
    with pytest.raises(MisuseError, match="not 15") as caught:
        made(secret=SECRET[1:])
    assert SECRET[1:].decode() not in str(caught.value)
    assert SECRET.decode() not in repr(Manifest(SECRET, SEGMENT_BYTES))
