"""The manifest must fit all members and all pending membership changes.

It has a bound. Where a snapshot would go beyond it, nodes ended: all at the same slot, and again at
each start, since they have the same log.
"""

from __future__ import annotations

from contextlib import suppress

import pytest

from durable.stores import SECRET
from paxos.log.entries import MAX_ADDRESS_LENGTH, MAX_MEMBERS, Configuration, Configurations, Member
from paxos.proof.sim.simulated_disk import SimulatedDisk
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS
from paxos.state_machine._replica.snapshots import Description, digest_of, encode_description
from paxos.store import LogStore, SnapshotRefusedError, create_log_store
from store.stores import DIRECTORY, INITIAL, OWNER, append, filled, opened

WINDOW = 64


def most(letter: str, changes: int) -> Configurations:
    """The most members, with the longest names and addresses, and changes that wait to govern."""
    one = Configuration.of(
        Member(f"{n:02}" + letter * 62, letter * 64, "h" * MAX_ADDRESS_LENGTH)
        for n in range(MAX_MEMBERS)
    )
    return Configurations(tuple((10 + slot, one) for slot in range(1 + changes)))


def usual(changes: int) -> Configurations:
    """Nine members with names as people give them."""
    one = Configuration.of(
        Member(f"node-{n}", "0123456789abcdef", f"node-{n}.paxos.example.org:7000")
        for n in range(9)
    )
    return Configurations(tuple((10 + slot, one) for slot in range(1 + changes)))


def take(store: LogStore, configurations: Configurations) -> None:
    """Take a snapshot as the runtime does: what it says of itself names the members, too."""
    found = digest_of([b"state"])
    description = Description(
        10, configurations, 1, DEFAULT_LIMITS, bytes(32), found.value(), found.size
    )
    store.save_snapshot(10, configurations, [b"state"], description=encode_description(description))


@pytest.fixture
def disk() -> SimulatedDisk:
    """A disk with a store of the default size, in which ten slots are chosen."""
    disk = SimulatedDisk()
    create_log_store(DIRECTORY, OWNER, INITIAL, window=WINDOW, secret=SECRET, disk=disk)
    with opened(disk) as store:
        append(store, 10)
    return disk


@pytest.mark.long
@pytest.mark.parametrize(
    "configurations",
    [most("\N{SNAKE}", changes=0), most("n", changes=1), usual(changes=WINDOW)],
    ids=["the longest names of all", "a change of the most members", "a window of usual changes"],
)
def test_the_manifest_fits(configurations: Configurations, disk: SimulatedDisk) -> None:
    with opened(disk) as store:
        take(store, configurations)
    found = opened(disk).snapshot
    assert found is not None
    assert found.configurations == configurations


@pytest.mark.long
@pytest.mark.parametrize("changes", [2, WINDOW])
def test_a_snapshot_with_too_many_pending_changes_is_postponed(
    changes: int, disk: SimulatedDisk
) -> None:
    store = opened(disk)
    with pytest.raises(SnapshotRefusedError):
        take(store, most("n", changes))
    assert not any("snapshot" in path.name for path in disk.state.paths)
    append(store, 1)
    take(store, most("n", changes=0))  # when they govern


def test_a_snapshot_that_barely_fits_still_allows_trimming() -> None:
    """The slot from which on entries are kept takes more bytes as it rises."""
    store = opened(filled(200))
    for size in range(4000, 3000, -1):
        with suppress(SnapshotRefusedError):
            store.save_snapshot(200, INITIAL, [b"state"], description=bytes(size))
            break
    assert store.snapshot is not None
    assert store.trim()
    assert store.first_kept > 127
