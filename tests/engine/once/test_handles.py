"""`Timers` and `Outbox` attributes enter the schema, and keep the names that are in force."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from engine.once.deploy_kit import nodes_in, release, trial_of
from paxos._engine.divergence.replay import EditedTimerError, LostCommandError
from paxos.errors import MisuseError, PaxosError
from paxos.state_machine._evaluation.blueprint import blueprint_of
from paxos.state_machine._evaluation.schema import SCHEMA, decode_schema
from paxos.state_machine._levels import LEVEL_1, LEVEL_2
from paxos.state_machine._once.handles import names_in_force
from paxos.state_machine._once.recorded import recorded_of
from runtime.event_loop import in_event_loop

FIXTURE = Path(__file__).parents[2] / "state_machine/fixtures/schema-with-handles.hex"

SOURCE = """
from typing import Annotated
from paxos.state_machine import Outbox, StoredAs, Timers, TypedStateMachine, command, query

class Shop(TypedStateMachine):
    runs_on_every_node = False
    payments: list[str]
    idled: int = 0
    holds: Annotated[Timers, StoredAs("timers")]
    letters: Annotated[Outbox[str], StoredAs("mail")]

    @command
    def plan(self) -> None:
        self.holds.set("rent", 30, Shop.pay.call(source="ann", target="bob"))
        self.letters.put("planned")

    @command
    def cancel(self) -> None:
        self.holds.cancel("rent")
        self.letters.put("canceled")

    @command
    def pay(self, source: str, target: str) -> None:
        self.payments.append(f"{source} pays {target}")

    @command
    def idle(self) -> None:
        self.idled += 1

    @query
    def paid(self) -> list[str]:
        return self.payments
"""
CLASSIC = ("= False", "= True")
REORDERED = ("source: str, target: str", "target: str, source: str")
UNMARKED = (
    ('Annotated[Timers, StoredAs("timers")]', "Timers"),
    ('Annotated[Outbox[str], StoredAs("mail")]', "Outbox[str]"),
)
FIRST = (*UNMARKED, ("holds", "timers"), ("letters", "mail"))


def shop(*edits):
    return release(*edits, source=SOURCE)


async def plan_with(nodes, machine):
    await nodes.start("A", machine)
    await nodes.call(machine.plan.call())
    await nodes.stop("A")


@pytest.mark.parametrize("later", [(), UNMARKED, FIRST], ids=["marked", "unmarked", "first"])
@in_event_loop
async def test_a_name_that_has_timers_or_a_queue_stays_in_force(later, tmp_path):
    async with nodes_in(tmp_path) as nodes:
        await plan_with(nodes, shop(CLASSIC))  # which ignores the marks, as 0.12.0 does
        await plan_with(nodes, shop())
        machine = shop(*later)
        await nodes.start("A", machine)
        await nodes.call(machine.cancel.call())
        objects = nodes.servers["A"].replica.machine.objects
        assert (objects.calls, list(objects.sizes.queues)) == ({}, ["letters"])


@in_event_loop
async def test_a_mark_counts_only_from_the_switch_of_formats_on(tmp_path):
    machine = shop()
    async with nodes_in(tmp_path) as nodes:
        await nodes.start("A", machine)
        await nodes.ask(machine.paid.call())
        recorded = recorded_of(nodes.servers["A"].replica.machine)
        assert names_in_force(recorded, LEVEL_1) == {"holds": "holds", "letters": "letters"}
        assert names_in_force(recorded, LEVEL_2) == {"holds": "timers", "letters": "mail"}


@in_event_loop
async def test_a_rename_is_refused_before_the_schema_has_the_names(tmp_path):
    async with nodes_in(tmp_path) as nodes:
        await plan_with(nodes, shop(CLASSIC, *FIRST))
        await nodes.start("A", shop(*FIRST))
        await nodes.until_converted("A")
        await nodes.stop("A")
        with pytest.raises(MisuseError, match=r'holds: Annotated\[Timers, StoredAs\("timers"\)'):
            await nodes.start("A", shop(*UNMARKED))
        for machine in shop(), shop(*FIRST):
            await nodes.start("A", machine)
            await nodes.stop("A")


def test_a_schema_has_no_handles_until_a_command_adds_them():
    assert b"handles" not in blueprint_of(shop()()).layout({}).schema


def test_the_stored_format_of_handles_is_read():
    stored = bytes.fromhex(FIXTURE.read_text())
    layout = blueprint_of(shop()()).layout({SCHEMA: stored})
    assert layout.names_in_force == {"holds": "holds", "letters": "mail"}
    assert decode_schema(layout.schema) == decode_schema(stored)


@pytest.mark.parametrize(
    "edits",
    [[REORDERED], [REORDERED, CLASSIC], [("source: str, ", "source: str, note: str, ")]],
    ids=["converting", "classic", "inserted"],
)
@in_event_loop
async def test_the_parameters_of_a_timer_by_position_cannot_move(edits, tmp_path):
    async with nodes_in(tmp_path) as nodes:
        await leave_a_timer_in_a_snapshot(nodes)
        assert "pay" in "; ".join(trial_of(nodes, shop(*edits)).problems)
        with pytest.raises((EditedTimerError, LostCommandError), match="pay"):
            await nodes.start("A", shop(*edits))
        machine = shop()
        await nodes.start("A", machine)
        await asyncio.sleep(35)
        assert await nodes.ask(machine.paid.call()) == ["ann pays bob"]


@in_event_loop
async def test_the_parameters_of_a_timer_may_move_after_the_conversion(tmp_path):
    machine = shop(REORDERED)
    async with nodes_in(tmp_path) as nodes:
        await leave_a_timer_in_a_snapshot(nodes)
        await nodes.start("A", shop())
        await nodes.until_converted("A")
        await nodes.stop("A")
        await nodes.start("A", machine)
        await asyncio.sleep(35)
        assert await nodes.ask(machine.paid.call()) == ["ann pays bob"]


@in_event_loop
async def test_the_refusal_of_an_early_edit_does_not_ask_for_newer_code(tmp_path):
    async with nodes_in(tmp_path) as nodes:
        await leave_a_timer_in_a_snapshot(nodes)
        with pytest.raises(PaxosError, match="idled") as refusal:
            await nodes.start("A", shop(("idled", "rested")))
    assert "newer code" not in str(refusal.value)


async def leave_a_timer_in_a_snapshot(nodes):
    nodes.cluster = replace(nodes.cluster, snapshot_entries=5)
    machine = shop(CLASSIC)
    await nodes.start("A", machine)
    await nodes.call(machine.plan.call())
    for _ in range(10):
        await nodes.call(machine.idle.call())
    await nodes.stop("A")
