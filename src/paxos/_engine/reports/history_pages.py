"""Joins entries of the log with their trail, for `paxos history`. No I/O."""

from collections.abc import Callable, Iterable
from typing import Final
from zlib import crc32

from msgspec import msgpack

from paxos._wire.history import HistoryPage, SlotHistory
from paxos._wire.rpc import AskForHistory, HistoryPart
from paxos.log.entries import Commands, Entry
from paxos.state_machine._once.trail import BlockReader, SealedBlock

PAGE_BYTES: Final = 256 << 10
PAGE_ITEMS: Final = 500
"""A page ends after this many bytes, or calls and changes, so that it does not delay the node."""

PART_BYTES: Final = 512 << 10
"""A longer page is sent in parts."""


def slots_of(
    first: int, entries: Iterable[Entry[bytes]], block_of: Callable[[int], SealedBlock | None]
) -> tuple[list[SlotHistory], int]:
    """Return a page of these entries, which begin at the slot `first`, and the slot after it."""
    slots: list[SlotHistory] = []
    reader: BlockReader | None = None
    size = 0
    items = 0
    end = first
    for slot, entry in enumerate(entries, start=first):
        end = slot + 1
        if not isinstance(entry, Commands):
            continue
        if reader is None or slot not in reader.slots:
            block = block_of(slot)
            reader = None if block is None else BlockReader(block)
        history = SlotHistory(slot, entry.commands)
        if reader is not None:
            applied = reader.applied(slot, entry.commands)
            history = SlotHistory(slot, entry.commands, reader.unix_time(slot), applied)
        slots.append(history)
        size += len(msgpack.encode(history))
        items += len(entry.commands) + sum(len(each.changes) for each in history.applied or ())
        if size >= PAGE_BYTES or items >= PAGE_ITEMS:
            break
    return slots, end


def part_of(page: HistoryPage, call: AskForHistory) -> HistoryPart:
    """Return the reply to a request for this page."""
    data = msgpack.encode(page)
    part = data[call.offset : call.offset + PART_BYTES]
    return HistoryPart(call.number, len(data), crc32(data), part)
