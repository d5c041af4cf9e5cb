"""A snapshot of any slot restores the same state, and a bad one changes nothing."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from dataclasses import replace
from hashlib import blake2b

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos.codec import MalformedError
from paxos.errors import MisuseError
from paxos.log.entries import NO_OP, Change, Commands, Configuration, Configurations, Entry, Member
from paxos.state_machine._calls.sessions import (
    ANSWER_OVERHEAD,
    ActivateVersion,
    ClientRequest,
    SessionID,
    SessionLimits,
    encode_request,
)
from paxos.state_machine._replica.replica import RESTORED_FROM, Replica
from paxos.state_machine._replica.snapshots import (
    CHUNK_BYTES,
    DIGEST_BYTES,
    Description,
    PartKind,
    SnapshotError,
    chunks_of,
    decode_description,
    encode_description,
    parts_in,
)
from paxos.state_machine._types.versions import BOOTSTRAP
from state_machine.machines import Inventory, Journal, apply_next, asking, opening, plain, restarted

MEMBERS = Configuration.of([Member("A", "1"), Member("B", "1"), Member("C", "1")])
MORE = Configuration.of([*MEMBERS.members, Member("D", "2", "host:1")])
WINDOW = 3
LIMITS = SessionLimits(sessions=3, window=4)


def inventory() -> Replica[Inventory]:
    fixed = Configurations.fixed(MEMBERS)
    return Replica(Inventory, limits=LIMITS, configurations=fixed, window=WINDOW)


def taken(replica: Replica[Inventory]) -> tuple[Description, list[bytes]]:
    taking = replica.snapshot()
    chunks = list(taking)
    return taking.description, chunks


def session_entries() -> st.SearchStrategy[Entry[bytes]]:
    calls = st.sampled_from(
        [
            Inventory.put.call("bolt", 3),
            Inventory.put.call("nut", 2),
            Inventory.reserve.call("bolt"),
            Inventory.note.call("nut", "rusty"),
        ]
    )
    requests = st.builds(
        lambda place, sequence, below, call: ClientRequest(
            SessionID(0, place), sequence, min(below, sequence), call.payload
        ),
        st.integers(0, 2),
        st.integers(0, 6),
        st.integers(0, 6),
        calls,
    )
    batches = st.lists(requests.map(encode_request) | st.just(b"noise"), min_size=1, max_size=4)
    return st.one_of(
        batches.map(lambda batch: Commands(tuple(batch))),
        st.integers(50, 59).map(opening),
        st.just(Commands((encode_request(ActivateVersion(2, 1)),))),
        st.sampled_from([NO_OP, Change(MORE), Change(MEMBERS)]),
    )


@pytest.mark.long
@settings(max_examples=300, deadline=None)
@given(st.lists(session_entries(), max_size=25), st.integers(0, 26))
def test_restoring_at_any_slot_equals_applying_the_whole_log(
    entries: list[Entry[bytes]], at: int
) -> None:
    first = inventory()
    entries = [opening(1, 2, 3), *entries]
    copy = inventory()
    for slot, entry in enumerate(entries):
        if slot == min(at, len(entries) - 1):
            copy = inventory()
            copy.restore(*taken(first))
            assert copy.state_digest() == first.state_digest()
            expected = first.configurations.from_slot(slot)
            assert copy.configurations == expected
        outcomes = first.apply(slot, entry)
        if copy.applied_below == slot:
            assert copy.apply(slot, entry) == outcomes
    assert copy.applied_below == first.applied_below
    assert (copy.digest, copy.state_digest()) == (first.digest, first.state_digest())
    assert taken(copy) == taken(first)


def filled() -> Replica[Inventory]:
    """A replica whose snapshot takes several chunks."""
    replica = inventory()
    apply_next(replica, opening(1))
    for number in range(20):
        call = Inventory.put.call("x" * 40_000 + str(number), number)
        apply_next(replica, asking(SessionID(0, 0), number, call.payload, number))
    return replica


def test_all_chunks_but_the_last_have_the_same_size() -> None:
    description, chunks = taken(filled())
    assert len(chunks) == description.chunks > 3
    assert {len(chunk) for chunk in chunks[:-1]} == {CHUNK_BYTES}
    assert sum(map(len, chunks)) == description.size


@pytest.mark.parametrize(
    ("size", "count"), [(0, 0), (1, 1), (CHUNK_BYTES, 1), (CHUNK_BYTES + 1, 2)]
)
def test_a_description_counts_a_partial_chunk_but_no_empty_one(size: int, count: int) -> None:
    description, _ = taken(inventory())
    assert replace(description, size=size).chunks == count


BAD = {
    "a bit is flipped": lambda chunks: [flip(chunks[0]), *chunks[1:]],
    "a bit of the last chunk is flipped": lambda chunks: [*chunks[:-1], flip(chunks[-1])],
    "a chunk is lost": lambda chunks: chunks[:1] + chunks[2:],
    "the last chunk is lost": lambda chunks: chunks[:-1],
    "a chunk came twice": lambda chunks: chunks[:1] + chunks,
    "two chunks changed places": lambda chunks: [chunks[1], chunks[0], *chunks[2:]],
    "all is lost": lambda chunks: [],
}


def flip(chunk: bytes) -> bytes:
    middle = len(chunk) // 2
    return chunk[:middle] + bytes([chunk[middle] ^ 1]) + chunk[middle + 1 :]


@pytest.mark.parametrize("damage", BAD)
def test_a_damaged_snapshot_is_refused_whole(damage: str) -> None:
    description, chunks = taken(filled())
    replica = inventory()
    apply_next(replica, plain(Inventory.put.call("bolt", 1).payload))
    before = replica.digest, replica.state_digest(), replica.applied_below, replica.machine
    with pytest.raises(SnapshotError, match="damaged"):
        replica.restore(description, BAD[damage](chunks))
    assert (replica.digest, replica.state_digest(), replica.applied_below) == before[:3]
    assert replica.machine is before[3]
    replica.restore(description, chunks)
    assert replica.applied_below == 21


def test_chunks_that_change_between_two_reads_are_detected() -> None:
    description, chunks = taken(filled())

    class Changing:
        readings = 0

        def __iter__(self) -> Iterator[bytes]:
            self.readings += 1
            good = self.readings == 1
            return iter(chunks if good else [*chunks[:-1], flip(chunks[-1])])

    replica = inventory()
    with pytest.raises(SnapshotError):
        replica.restore(description, Changing())
    assert replica.applied_below == 0


def test_chunks_that_can_be_read_once_only_are_refused() -> None:
    description, chunks = taken(filled())
    with pytest.raises(MisuseError, match="read more than once"):
        inventory().restore(description, iter(chunks))


def test_a_snapshot_older_than_what_is_applied_is_refused() -> None:
    description, chunks = taken(inventory())
    with pytest.raises(
        SnapshotError, match="ends below slot 0, but this replica is already at slot 21"
    ):
        filled().restore(description, chunks)


def test_a_loaded_snapshot_is_not_installed_once_it_is_outdated() -> None:
    replica = inventory()
    loaded = replica.restored(*taken(replica))
    apply_next(replica, plain(Inventory.put.call("bolt", 1).payload))
    with pytest.raises(SnapshotError, match="already at slot 1"):
        replica.install(loaded)
    assert replica.machine.stock == {"bolt": 1}


@pytest.mark.parametrize(
    ("start", "slot", "entry", "is_blank"),
    [
        (RESTORED_FROM, RESTORED_FROM, NO_OP, True),
        (RESTORED_FROM, RESTORED_FROM + 1, NO_OP, False),
        (RESTORED_FROM, RESTORED_FROM, opening(1), False),
        (
            RESTORED_FROM,
            RESTORED_FROM,
            Commands((encode_request(ActivateVersion(BOOTSTRAP, 1)),)),
            False,
        ),
        (7, 7, NO_OP, False),
    ],
    ids=["a backup", "a later slot", "with a session", "with an origin", "a membership change"],
)
def test_only_a_snapshot_straight_from_a_backup_is_blank(
    start: int, slot: int, entry: Entry[bytes], is_blank: bool
) -> None:
    source = inventory()
    source.apply(0, entry)
    description, chunks = taken(source)
    configurations = Configurations(((start, MEMBERS),))
    replica = inventory()
    replica.restore(replace(description, chosen_below=slot, configurations=configurations), chunks)
    assert replica.is_blank is is_blank


def test_a_snapshot_with_other_limits_is_refused() -> None:
    description, chunks = taken(filled())
    with pytest.raises(SnapshotError, match="give this replica the same"):
        Replica(Inventory).restore(description, chunks)


def test_a_snapshot_of_newer_code_is_refused() -> None:
    replica = inventory()
    apply_next(replica, Commands((encode_request(ActivateVersion(2, 1)),)))
    description, chunks = taken(replica)

    class Older(Inventory):
        version = 1

    old = Replica(Older, limits=LIMITS)
    with pytest.raises(SnapshotError, match=r"version 2, but .* only 1: install newer code"):
        old.restore(description, chunks)


def test_a_failed_restore_keeps_the_old_machine() -> None:
    description, chunks = taken(filled())
    replica = Replica(Journal, limits=LIMITS)
    machine = replica.machine
    with pytest.raises(SnapshotError, match="the snapshot cannot be restored"):
        replica.restore(description, chunks)
    assert replica.machine is machine


def test_an_exit_during_restore_does_not_stop_the_process() -> None:
    class Leaving(Journal):
        def restore(self, chunks: Iterable[bytes]) -> None:
            sys.exit("a module is missing")

    description, chunks = taken(Replica(Leaving))
    with pytest.raises(SnapshotError, match="cannot be restored: SystemExit: a module is missing"):
        Replica(Leaving).restore(description, chunks)


def test_a_machine_that_loses_state_on_restore_is_detected() -> None:
    class Forgetful(Journal):
        def restore(self, chunks: Iterable[bytes]) -> None:
            super().restore(list(chunks)[1:])

    replica = Replica(Forgetful)
    apply_next(replica, plain(b"x", b"y"))
    with pytest.raises(SnapshotError, match="snapshot differs"):
        restarted(replica)


def test_a_snapshot_is_consistent_and_the_replica_continues_from_it() -> None:
    replica = filled()
    description, chunks = taken(replica)
    apply_next(replica, plain(Inventory.put.call("later", 1).payload))
    copy = inventory()
    copy.restore(description, chunks)
    assert "later" not in copy.machine.stock
    apply_next(copy, plain(Inventory.put.call("later", 1).payload))
    assert copy.digest == replica.digest


@pytest.mark.parametrize("taken_before", [0, 1, 2])
def test_commands_are_applied_during_a_stable_snapshot(taken_before: int) -> None:
    replica = filled()
    description, chunks = taken(replica)
    taking = replica.snapshot()
    meanwhile = [next(taking) for _ in range(taken_before)]
    apply_next(replica, opening(7))
    for number in range(20):
        call = Inventory.put.call("x" * 40_000 + str(number), 1)
        apply_next(replica, asking(SessionID(0, 0), 20 + number, call.payload, 20 + number))
    meanwhile += taking
    assert (taking.description, meanwhile) == (description, chunks)


def test_a_restore_does_not_change_how_many_result_bytes_are_cached() -> None:
    limits = SessionLimits(
        sessions=9, window=1, answer_bytes=100, kept_bytes=3 * (100 + ANSWER_OVERHEAD)
    )
    replica = Replica(Journal, limits=limits)
    apply_next(replica, opening(1, 2, 3, 4))
    for place in range(3):
        apply_next(replica, asking(SessionID(0, place), 0, b"x" * 90))
    copy = restarted(replica)
    for each in (replica, copy):
        apply_next(each, asking(SessionID(0, 3), 0, b"x" * 90))
    assert replica.sessions == copy.sessions == 3


def test_a_session_returns_cached_results_after_a_restore() -> None:
    replica = filled()
    copy = inventory()
    copy.restore(*taken(replica))
    call = Inventory.put.call("x" * 40_000 + "19", 19)
    (outcome,) = apply_next(copy, asking(SessionID(0, 0), 19, call.payload, 19))
    assert outcome.repeated
    assert call.decode(outcome.value()) == 19


def test_a_snapshot_description_round_trips() -> None:
    replica = filled()
    apply_next(replica, Change(MORE))
    description, _ = taken(replica)
    assert decode_description(encode_description(description)) == description


@pytest.mark.parametrize("position", [0, 31, 32, 60, -1])
def test_a_damaged_description_is_detected(position: int) -> None:
    data = bytearray(encode_description(taken(inventory())[0]))
    data[position] ^= 1
    with pytest.raises(MalformedError, match="not a snapshot description, or are damaged"):
        decode_description(bytes(data))


def sealed(*fields: object) -> bytes:
    content = msgspec.msgpack.encode(fields)
    return blake2b(content, digest_size=DIGEST_BYTES).digest() + content


GOOD = [1, 0, [], 1, [1, 1, 1, 1000], bytes(32), bytes(32), 0]


@pytest.mark.parametrize(
    ("at", "value", "words"),
    [
        (0, 3, "version 3: this library reads versions 1 and 2"),
        (1, -1, "invalid snapshot description"),
        (2, [[0, [[], 0, 0]]], "invalid snapshot description"),
        (2, [[0, [[["B", "1", ""], ["A", "1", ""]], 0, 0]]], "sorted by node ID"),
        (4, [1, 1, 1, 0], "kept_bytes"),
        (5, b"short", "invalid snapshot description"),
    ],
)
def test_an_impossible_description_is_malformed(at: int, value: object, words: str) -> None:
    decode_description(sealed(*GOOD))
    with pytest.raises(MalformedError, match=words):
        decode_description(sealed(*GOOD[:at], value, *GOOD[at + 1 :]))


def test_an_invalid_description_is_not_encoded() -> None:
    description, _ = taken(inventory())
    with pytest.raises(MisuseError, match="cannot be encoded"):
        encode_description(replace(description, log_digest=b"short"))


@settings(max_examples=60, deadline=None)
@given(st.binary(max_size=200))
def test_invalid_description_bytes_are_malformed(data: bytes) -> None:
    with pytest.raises(MalformedError):
        decode_description(data)


@settings(max_examples=60, deadline=None)
@given(
    st.lists(st.tuples(st.sampled_from(list(PartKind)), st.binary(max_size=40)), max_size=9),
    st.integers(1, 20),
)
def test_parts_round_trip_for_any_chunking_of_the_stream(
    parts: list[tuple[PartKind, bytes]], size: int
) -> None:
    stream = b"".join(chunks_of(parts))
    cut = [stream[start : start + size] for start in range(0, len(stream), size)]
    assert list(parts_in(cut)) == parts


@pytest.mark.parametrize(
    ("stream", "words"),
    [
        (b"\x01\x00", "truncated 2 bytes into a part"),
        (b"\x01\x00\x00\x00\x02x", "truncated 6 bytes into a part"),
        (b"\x01\x01\x00\x00\x01x", "truncated 6 bytes into a part"),
        (b"\x09\x00\x00\x00\x00", "unknown snapshot part kind 9"),
    ],
)
def test_a_truncated_or_invalid_stream_is_malformed(stream: bytes, words: str) -> None:
    with pytest.raises(MalformedError, match=words):
        list(parts_in([stream]))
