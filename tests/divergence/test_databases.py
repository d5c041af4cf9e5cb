"""A database that ran entries with the wrong code is found, and only a repair replaces it."""

import asyncio
import sqlite3
from contextlib import closing
from itertools import count
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from divergence.statuses import status
from divergence.test_verdicts import FIXTURES
from divergence.tills import (
    ENLARGE,
    PAY,
    Book,
    SkimmingBook,
    TippingBook,
    stored_verdict,
    total,
    two_against_one,
    until_compared,
)
from paxos._engine.divergence.sampler import SMALL_BYTES, Sampler
from paxos._engine.storage.snapshot_taking import NO_SNAPSHOT
from paxos.durable.errors import DiskError
from paxos.objects import with_objects
from paxos.runtime import create_backup
from paxos.runtime._data_dir.verdict import VerdictFile
from paxos.runtime._recovery.earlier_database import EARLIER_DATABASE
from paxos.runtime._recovery.own_copy import is_own_copy, record_own_copy
from paxos.runtime._recovery.repair import repair
from paxos.sqlite._disk.files import Files
from paxos.state_machine import Outbox, command
from paxos.state_machine._calls.combined import OWN
from paxos.state_machine._disk.stored import is_ahead
from paxos.state_machine._trust import Doubt
from runtime.event_loop import in_event_loop, until, with_threads
from runtime.log_loopback import leader_of
from runtime.process.test_lack_of_descriptors import only_free_descriptors


def kept_payments(root):
    with closing(sqlite3.connect(root / "C" / EARLIER_DATABASE)) as connection:
        return [cents for (cents,) in connection.execute("select cents from payments")]


@in_event_loop
async def test_the_right_code_does_not_replace_a_database(tmp_path):
    async with two_against_one(tmp_path, Book, SkimmingBook) as nodes:
        await until_compared(nodes, PAY)
        await nodes.restart("C", Book)
        await nodes.settle()
        assert total(nodes, "C") == 4
        assert "paxos repair" in nodes.servers["C"].not_ready_reason()


@with_threads
async def test_a_damaged_leader_only_votes_until_its_repair(tmp_path):
    async with two_against_one(tmp_path, Book, Book) as nodes:
        await nodes.elect("C")
        await nodes.call(PAY)
        await nodes.settle()
        nodes.servers["C"]._monitor.replay.trust.set(Doubt.DAMAGED, "a row is missing")
        await until(lambda: leader_of(nodes.servers) in {"A", "B"})
        await nodes.restart("C", Book)
        await nodes.stop("B")
        await nodes.call(PAY)
        assert nodes.servers["C"].not_ready_reason() == "a row is missing"
        await nodes.start("B", Book)
        await nodes.stop("C")
        await repair(nodes.log.cluster, tmp_path / "C", "A", timeout=30)
        await nodes.start("C", Book)
        await until(lambda: not nodes.servers["C"].not_ready_reason())
        assert (total(nodes, "C"), nodes.alarms()) == (10, "")


@in_event_loop
async def test_the_log_and_the_status_name_the_damage_and_the_remedy(tmp_path):
    async with two_against_one(tmp_path, Book, Book) as nodes:
        nodes.servers["C"]._monitor.replay.trust.set(Doubt.DAMAGED, "a row is missing")
        await nodes.settle()
        result = await status(nodes)
    (line,) = nodes.errors
    assert line == result.error
    assert line.startswith("C does not serve: a row is missing. Stop it, and run `paxos repair")
    assert result.nodes["C"]["outage"] == "a row is missing"


class MailingBook(Book):
    mail: Outbox[bytes]

    @command
    def send(self, size: int) -> None:
        self.mail.put(bytes(size))


class GarblingBook(MailingBook):
    @command
    def send(self, size: int) -> None:
        self.mail.put(b"?" * size)


@pytest.mark.long
@pytest.mark.parametrize("later_writes", [0, 60])
@pytest.mark.parametrize("compared", ["AC", "BC"])
@in_event_loop
async def test_large_objects_are_outvoted_although_a_member_has_missed_their_comparison(
    tmp_path, compared, later_writes
):
    right = with_objects(MailingBook)
    async with two_against_one(tmp_path, right, with_objects(GarblingBook)) as nodes:
        await nodes.call(*[MailingBook.send.call(SMALL_BYTES // 2)] * 3)
        await nodes.settle()
        assert not nodes.alarms()
        for node_id in compared:
            await create_backup(nodes.log.cluster, tmp_path / f"{node_id}.backup", node_id=node_id)
        for _ in range(later_writes):
            await nodes.call(PAY)
            await asyncio.sleep(0.2)  # of virtual time: too short for a pause
        if not later_writes:
            await nodes.settle()
        assert stored_verdict(nodes, "C")


@pytest.mark.long
@with_threads
async def test_a_repair_keeps_the_old_database_too(tmp_path):
    async with two_against_one(tmp_path, Book, SkimmingBook) as nodes:
        await nodes.call(PAY)
        await until(lambda: stored_verdict(nodes, "C"))
        await nodes.stop("C")
        await repair(nodes.log.cluster, tmp_path / "C", "A", timeout=30)
        await nodes.start("C", Book)
        await until((tmp_path / "C" / EARLIER_DATABASE).exists)
    assert kept_payments(tmp_path) == [4]


@pytest.mark.long
@with_threads
async def test_two_repairs_end_the_difference_of_three_large_databases(tmp_path):
    async with two_against_one(tmp_path, Book, SkimmingBook) as nodes:
        await nodes.restart("B", TippingBook)
        await nodes.call(*[ENLARGE] * 8, PAY, Book.compare_rows.call())
        await until(lambda: all(each._monitor.divergence for each in nodes.servers.values()))
        for node_id in "BC":
            await nodes.stop(node_id)
            await repair(nodes.log.cluster, tmp_path / node_id, "A", timeout=30)
            await nodes.start(node_id, Book)
        await until(lambda: not any(each._monitor.has_findings for each in nodes.servers.values()))
        assert [total(nodes, node_id) for node_id in "ABC"] == [5, 5, 5]


def test_starts_that_fail_after_a_rebuild_leave_two_databases_at_most(tmp_path):
    for _ in range(5):
        files = Files(tmp_path)
        unfinished = files.new_unfinished()
        unfinished.touch()
        files.install(unfinished)
        assert len(list(tmp_path.iterdir())) <= 2


@pytest.mark.long
@with_threads
async def test_a_repair_does_not_need_to_read_the_verdict(tmp_path):
    async with two_against_one(tmp_path, Book, SkimmingBook) as nodes:
        await nodes.call(PAY)
        await until(lambda: stored_verdict(nodes, "C"))
        await nodes.stop("C")
        error = DiskError(tmp_path / "C" / "verdict", "read failed")
        with patch.object(VerdictFile, "read", side_effect=error):
            await repair(nodes.log.cluster, tmp_path / "C", "A", timeout=30)
        await nodes.start("C", Book)
        assert total(nodes, "C") == 5


@pytest.mark.long
@with_threads
async def test_a_repair_forgets_the_copies_of_the_old_database(tmp_path):
    """The source's copy of the same slot would be mistaken for one of them."""
    async with two_against_one(tmp_path, Book, SkimmingBook) as nodes:
        await nodes.call(PAY)
        await until(lambda: stored_verdict(nodes, "C"))
        await create_backup(nodes.log.cluster, tmp_path / "backup", node_id="C")
        snapshot = nodes.servers["C"]._store.snapshot
        await nodes.stop("C")
        assert is_own_copy(tmp_path / "C", snapshot)
        await repair(nodes.log.cluster, tmp_path / "C", "A", timeout=30)
        assert not is_own_copy(tmp_path / "C", snapshot)


@pytest.mark.long
@in_event_loop
async def test_a_database_that_was_ahead_of_its_log_is_still_compared(tmp_path):
    async with two_against_one(tmp_path, Book, SkimmingBook) as nodes:
        await nodes.elect("C")
        async with nodes.log.client() as client:
            await client.call(Book.ignore.call(b""))
            nodes.servers["C"].replica.machine.open_reader().close()  # this commits
            await nodes.kill_all()
        await nodes.start("C", SkimmingBook)
        assert is_ahead(nodes.servers["C"].replica.machine)
        nodes.servers["C"]._monitor.findings()  # this takes a sample
        await nodes.start("AB", Book)
        await nodes.call(PAY)
        await nodes.settle()
        assert nodes.alarms() == "ABC"


@pytest.mark.long
@in_event_loop
async def test_a_database_is_still_compared_after_a_lack_of_descriptors(tmp_path):
    async with two_against_one(tmp_path, Book, SkimmingBook) as nodes:
        await nodes.call(Book.ignore.call(b""))
        await nodes.settle()
        with only_free_descriptors(0):
            nodes.servers["C"]._monitor.findings()  # this takes a sample
        await nodes.call(PAY)
        await nodes.settle()
        assert nodes.alarms() == "ABC"


def test_the_record_of_a_copy_keeps_its_format(tmp_path):
    first, second = (replace(NO_SNAPSHOT, description=text) for text in (b"first", b"second"))
    (tmp_path / "database").mkdir()
    record_own_copy(tmp_path, first, None)
    record_own_copy(tmp_path, second, first)
    written = (tmp_path / "database" / "own-copy").read_bytes().rstrip(b"\0")
    assert written == (FIXTURES / "own-copy-1.bin").read_bytes()


@pytest.mark.long
@in_event_loop
async def test_a_database_whose_reads_fail_slowly_is_no_longer_sampled(tmp_path):
    async with two_against_one(tmp_path, Book, Book) as nodes:
        await nodes.call(PAY)
        await nodes.settle()
        seconds = count()
        sampler = Sampler(nodes.servers["C"].replica, lambda: next(seconds))
        with only_free_descriptors(0):
            sampler.take()
            sampler.take()
        assert sampler.is_larger(OWN, SMALL_BYTES)
