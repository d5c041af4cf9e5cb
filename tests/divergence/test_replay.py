"""A node compares each replay with the first run."""

import asyncio
from enum import Enum
from typing import Annotated, Generic, NamedTuple, TypeVar

import pytest
from msgspec import Meta, Struct, defstruct

from divergence.banks import (
    CLOSE,
    PUT,
    Accounts,
    Bank,
    Doubling,
    Reworded,
    WithBonus,
    deployment,
)
from paxos._engine.divergence.replay import ChangedReplayError, LostCommandError
from paxos.objects import ticking, with_objects
from paxos.runtime._data_dir import results
from paxos.state_machine import (
    CommandError,
    Since,
    StateMachine,
    Timers,
    UnknownCommandError,
    command,
)
from paxos.state_machine._inspection.type_checksums import signature_of
from runtime.event_loop import in_event_loop

T = TypeVar("T")


def files_in(path):
    return {file: file.read_bytes() for file in path.rglob("*") if file.is_file()}


def drop_unsynced_results(path):
    """Leave only the header, as a power cut may."""
    file = path / "results"
    length = int.from_bytes(file.read_bytes()[4:8])
    file.write_bytes(file.read_bytes()[: 16 + length] + bytes(100))


@pytest.mark.parametrize("end", ["stop", "kill", "power cut"])
@in_event_loop
async def test_a_lost_command_prevents_the_start_and_changes_nothing(tmp_path, end):
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", Bank)
        async with nodes.log.client() as client:
            await client.call(PUT)
            await (nodes.stop() if end == "stop" else nodes.kill_all())
        if end == "power cut":
            drop_unsynced_results(tmp_path / "A")
        before = files_in(tmp_path)
        with pytest.raises(LostCommandError, match=r"put in slot .*old code.*accept_lost_commands"):
            await nodes.start("A", Accounts)
        assert files_in(tmp_path) == before


class Untyped(StateMachine):
    machine_name = "Bank"

    def apply(self, command):
        return b"\xc0"

    def snapshot(self):
        return [b""]

    def restore(self, chunks):
        pass


@in_event_loop
async def test_a_machine_of_bytes_can_lose_a_command_too(tmp_path):
    class Forgetful(Untyped):
        def apply(self, command):
            raise UnknownCommandError

    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", Untyped)
        await nodes.call(PUT)
        with pytest.raises(LostCommandError):
            await nodes.restart("A", Forgetful)


@in_event_loop
async def test_an_acknowledged_loss_needs_the_option_no_longer(tmp_path):
    async with deployment(tmp_path, "A", accept_lost_commands=True) as nodes:
        await nodes.start("A", Bank)
        await nodes.call(PUT)
        await nodes.restart("A", Accounts)
        assert nodes.alarms() == "A"
        await nodes.acknowledge()
        nodes.configure(accept_lost_commands=False)
        await nodes.restart("A", Accounts)
        assert nodes.alarms() == ""


@in_event_loop
async def test_a_command_that_never_succeeded_is_not_lost(tmp_path):
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", Bank)
        await nodes.call(CLOSE)
        with pytest.raises(ChangedReplayError, match="running close"):
            await nodes.restart("A", Accounts)


@in_event_loop
async def test_a_command_that_was_always_unknown_raises_no_alarm(tmp_path):
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", Bank)
        with pytest.raises(UnknownCommandError):
            await nodes.call(WithBonus.bonus.call())
        await nodes.kill_all()
        drop_unsynced_results(tmp_path / "A")
        await nodes.start("A", Bank)
        assert nodes.errors == []


@in_event_loop
async def test_a_directory_without_a_record_opens_with_a_warning(tmp_path):
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", Bank)
        await nodes.call(PUT)
        await nodes.stop()
        (tmp_path / "A" / "results").unlink()
        await nodes.start("A", Accounts)
        await nodes.restart("A", Accounts)
        assert sum("cannot decode the command put" in line for line in nodes.warnings) == 2
        await nodes.restart("A", Bank)
        assert nodes.errors == []


@in_event_loop
async def test_an_entry_that_is_applied_after_the_start_is_checked(tmp_path):
    async with deployment(tmp_path, "A", accept_changed_replay=True) as nodes:
        await nodes.start("A", Bank)
        await nodes.call(PUT)
        await nodes.settle()
        async with nodes.log.client() as client:
            await asyncio.gather(client.call(CLOSE), return_exceptions=True)
            await nodes.settle()
            await nodes.kill_all()
        await nodes.start("A", Reworded)
        assert nodes.errors == []
        await nodes.settle()
        assert "(running close)" in nodes.errors[0]


@pytest.mark.parametrize("edited", [Reworded, Doubling])
@in_event_loop
async def test_going_back_to_the_old_code_ends_the_alarm(tmp_path, edited):
    async with deployment(tmp_path, "A", accept_changed_replay=True) as nodes:
        await nodes.start("A", Bank)
        await nodes.call(PUT, CLOSE)
        await nodes.restart("AA", edited)
        assert nodes.alarms() == "A"
        await nodes.restart("A", Bank)
        assert nodes.alarms() == ""


@in_event_loop
async def test_the_alarm_outlasts_snapshots_and_restarts(tmp_path):
    async with deployment(tmp_path, "A", snapshot_entries=10, accept_changed_replay=True) as nodes:
        await nodes.start("A", Bank)
        await nodes.call(*[PUT] * 12)
        await nodes.restart("A", Doubling)
        await nodes.call(*[PUT] * 20)
        nodes.configure(accept_changed_replay=False)
        await nodes.restart("A", Doubling)
        assert nodes.alarms() == "A"


@in_event_loop
async def test_an_earlier_acknowledgment_does_not_cover_the_next_deploy(tmp_path):
    async with deployment(tmp_path, "AB", accept_changed_replay=True) as nodes:
        await nodes.start("AB", Bank)
        await nodes.call(CLOSE)
        await nodes.acknowledge()
        await nodes.settle()
        await nodes.restart("A", Reworded)
        await nodes.settle()
        assert nodes.alarms() == "A"


@in_event_loop
async def test_snapshots_bound_the_size_of_the_record(tmp_path, monkeypatch):
    monkeypatch.setattr(results, "MIN_COMPACTED_BYTES", 0)
    async with deployment(tmp_path, "A", snapshot_entries=10) as nodes:
        await nodes.start("A", Bank)
        await nodes.call(*[PUT] * 51, CLOSE)
        await nodes.stop()
        assert (tmp_path / "A" / "results").stat().st_size < 1000
        with pytest.raises(ChangedReplayError):
            await nodes.start("A", Reworded)


class Reminding(Accounts):
    timers: Timers

    @command
    def remind(self, seconds: float) -> None:
        self.timers.set("alice", seconds, PUT)


class RemindingBank(Reminding, Bank):
    pass


@pytest.mark.long
@pytest.mark.parametrize("seconds", [2, 99], ids=["fired", "pending"])
@in_event_loop
async def test_a_timer_can_be_lost(tmp_path, seconds):
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", with_objects(RemindingBank))
        async with ticking(nodes.servers["A"]), nodes.log.client() as client:
            await client.call(Reminding.remind.call(seconds))
            await client.snapshot_part(0, nodes.servers["A"].replica.applied_below, 0)
            await nodes.settle()
        with pytest.raises(LostCommandError, match="command put"):
            await nodes.restart("A", with_objects(Reminding))


def bank_with(annotation, initial=None):
    namespace = {"__annotations__": {"extra": annotation | None}, "extra": initial}
    return type("Edited", (Bank,), namespace)


def price(currency):
    return defstruct("Price", [("currency", str, currency)], omit_defaults=True)


def transfer(*names):
    return NamedTuple("Transfer", [(name, str) for name in names])


class BoundedAndDoubling(Doubling):
    cents: dict[str, Annotated[int, Meta(ge=0)]]


TYPE_EDITS = {
    "enum": (bank_with(Enum("State", "NEW PAID")), bank_with(Enum("State", "NEW HELD PAID"))),
    "order": (bank_with(transfer("payer", "payee")), bank_with(transfer("payee", "payer"))),
    "default": (bank_with(price("USD")), bank_with(price("EUR"))),
    "removal": (bank_with(int, initial=7), Bank),
    "bound and body": (Bank, BoundedAndDoubling),
}


@pytest.mark.parametrize("edit", TYPE_EDITS)
@in_event_loop
async def test_an_edit_of_a_type_is_reported(tmp_path, edit):
    old, new = TYPE_EDITS[edit]
    async with deployment(tmp_path, "A", accept_changed_replay=True) as nodes:
        await nodes.start("A", old)
        await nodes.call(PUT)
        await nodes.restart("AA", new)
        assert nodes.alarms() == "A"
        await nodes.acknowledge()
        await nodes.restart("A", new)
        assert nodes.alarms() == ""


@in_event_loop
async def test_a_new_last_member_of_an_enum_raises_no_alarm(tmp_path):
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", bank_with(Enum("State", "NEW PAID")))
        await nodes.call(PUT)
        await nodes.restart("A", bank_with(Enum("State", "NEW PAID HELD")))
        assert nodes.errors == []


class Box(Struct, Generic[T], omit_defaults=True):
    item: T
    count: int = 1


class Crate(Struct, Generic[T], omit_defaults=True):
    item: T
    count: int = 1


@in_event_loop
async def test_a_state_may_have_a_generic_struct(tmp_path):
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", bank_with(Box[int], Box(1)))
        await nodes.restart("A", bank_with(Box[int], Box(1)))
        assert nodes.errors == []


def test_the_name_of_a_generic_struct_is_not_part_of_its_signature():
    assert signature_of(Box[int], version=1) == signature_of(Crate[int], version=1)


class Versioned(Bank):
    version = 2

    @command(since=2)
    def bonus(self) -> None:
        self.put("alice", 1000)

    @command
    def close(self, reason: Annotated[str, Since(2)] = "") -> None:
        super().close()


@pytest.mark.long
@pytest.mark.parametrize("call", [Versioned.bonus.call(), Versioned.close.call("a holiday")])
@in_event_loop
async def test_a_call_that_came_too_early_does_not_prevent_a_rollback(tmp_path, call):
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", Versioned)
        await nodes.call(PUT)
        async with nodes.log.client() as client:
            with pytest.raises(CommandError):
                await client.call(call)
        await nodes.kill_all()
        drop_unsynced_results(tmp_path / "A")
        await nodes.start("A", Bank)
        await nodes.settle()
        assert nodes.alarms() == ""
