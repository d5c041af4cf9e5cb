"""`WriteAheadLogSuite`, the public suite, run on our own write-ahead log."""

from __future__ import annotations

from typing import ClassVar

import pytest

from durable.stores import OWNER, SECRET
from paxos.durable import write_ahead_log
from paxos.durable.disk import Disk
from paxos.durable.write_ahead_log import WriteAheadLog
from paxos.testing import ContractError, WriteAheadLogSuite


class Kept:
    """A log, and all that is in it."""

    def __init__(self, log: WriteAheadLog, found: dict[int, bytes]) -> None:
        self.log = log
        self.found = found

    @property
    def label(self) -> bytes:
        return self.log.label

    @property
    def batches(self) -> list[bytes]:
        return [self.log.read(position, len(b)) for position, b in self.found.items()]

    def append(self, batch: bytes) -> None:
        self.found[self.log.append(batch)] = batch

    def trim(self, keep: int, label: bytes) -> None:
        kept = list(self.found)[-keep:] if keep else []
        first = min([position >> 32 for position in kept], default=self.log.segments.stop - 1)
        self.log.commit(label, first=first)
        self.found = {p: batch for p, batch in self.found.items() if p >> 32 >= first}

    def close(self) -> None:
        self.log.close()


class TestWriteAheadLog(WriteAheadLogSuite):
    """A few batches in each segment, a few power cuts and flipped bits."""

    power_cuts_at_most = 2
    flip_every = 512
    histories = 2
    segment_bytes: ClassVar[int] = 16 * 512

    def create_log(self, disk: Disk, label: bytes) -> None:
        write_ahead_log.init(
            self.folder,
            OWNER,
            secret=SECRET,
            label=label,
            segment_bytes=self.segment_bytes,
            manifest_bytes=4096,
            disk=disk,
        )

    def open_log(self, disk: Disk) -> Kept:
        found: dict[int, bytes] = {}
        log = write_ahead_log.open(self.folder, replay=found.__setitem__, disk=disk)
        return Kept(log, found)


@pytest.mark.long
class TestWriteAheadLogOfSmallSegments(TestWriteAheadLog):
    """Nearly each batch begins a segment."""

    power_cuts_at_most = 64
    flip_every = 61
    histories = 10
    segment_bytes = 8 * 512


@pytest.mark.long
class TestWriteAheadLogExhaustively(TestWriteAheadLog):
    """Every subset of a batch's unsynced sectors, and whatever else is within reach."""

    power_cuts_at_most = 2**7
    flip_every = 23
    histories = 30


@pytest.mark.parametrize("wrong", ["without the first", "without the second", "out of order"])
def test_the_suite_detects_any_damage_to_an_earlier_batch(wrong: str) -> None:
    class Wrong(Kept):
        @property
        def batches(self) -> list[bytes]:
            first, second, *rest = [*super().batches, b"", b""]
            known = {
                "without the first": [second, *rest],
                "without the second": [first, *rest],
                "out of order": [second, first, *rest],
            }
            return known[wrong][: len(self.found) - wrong.startswith("without")]

    class OfWrong(TestWriteAheadLog):
        def open_log(self, disk: Disk) -> Kept:
            log = super().open_log(disk)
            return Wrong(log.log, log.found) if len(log.found) > 2 else log

    with pytest.raises(ContractError, match=r"batch \d does not follow the batch"):
        OfWrong().test_many_saves_in_one_life_end_with_the_last()
