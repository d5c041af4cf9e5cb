"""A cluster of release 0.11.0 crosses the boundary."""

import asyncio
import logging
import shutil
from uuid import uuid4

import pytest

from boundary.kit import restored, run_old_release
from boundary.old_classes import Order, Shop, Stamps, Tally
from paxos import FaultError, MisuseError
from paxos.objects import connect
from paxos.objects._machine.machine import Objects
from paxos.runtime import RefusedError, create_backup
from paxos.runtime._recovery.classic_state import CLASSIC_STATE
from paxos.runtime._recovery.repair import repair
from paxos.state_machine import CommandError, Timers, TypedStateMachine, command, query
from paxos.state_machine._errors import UnknownCommandError
from runtime.event_loop import in_event_loop, until

SHOP = ({"tea": 5, "jam": 1}, [Order("tea", 2), Order("tea", 9)], [])
COUNTS = {"a": 2, "b": 1}


class EditedShop(TypedStateMachine):
    """Has a type that no classic class may have, random results, and reordered parameters."""

    machine_name = "Shop"
    stock: dict[str, int]
    orders: list[Order]
    reminders: list[str]
    opened_at: int = 0
    tickets: set[str]
    timers: Timers

    @command
    def add(self, count: int = 1, item: str = "") -> int:
        self.stock[item] = self.stock.get(item, 0) + 10 * count
        return self.stock[item]

    @command
    def remind(self, what: str, who: str) -> None:
        self.reminders.append(f"{what} for {who}")

    @command
    def draw(self) -> str:
        ticket = str(uuid4())
        self.tickets.add(ticket)
        return ticket

    @query
    def drawn(self) -> set[str]:
        return self.tickets

    @query
    def everything(self) -> tuple[dict[str, int], list[Order], list[str]]:
        return self.stock, self.orders, self.reminders


class DoublingTally(Tally):
    machine_name = "Tally"

    @command
    def add(self, key: str) -> int:
        self.counts[key] = self.counts.get(key, 0) + 2
        return self.counts[key]


class TallyWithSet(Tally):
    machine_name = "Tally"
    seen: set[str]


class ClassicTally(Tally):
    machine_name = "Tally"
    runs_on_every_node = True


@in_event_loop
async def test_each_node_has_the_old_state_and_later_commands_follow_the_new_rules(old):
    async with old("shop") as nodes:
        await nodes.start("ABC", Shop)
        with pytest.raises(CommandError):
            await nodes.call(Shop.order.call("jam", 7))  # this one is undone
        await nodes.until_converted("ABC")
        for name in "ABC":
            assert await nodes.ask(Shop.everything.call(), name) == SHOP


@pytest.mark.parametrize(("data", "members"), [("tally", "ABC"), ("killed", "ABC"), ("alone", "A")])
@in_event_loop
async def test_a_plain_log_never_replays_its_calls_again(old, data, members):
    async with old(data) as nodes:
        await nodes.start(members, Tally)
        await nodes.until_converted(members)
        await nodes.stop(*members)
        await nodes.start(members, DoublingTally)
        assert await nodes.call(Tally.add.call("b")) == 3
        assert await nodes.ask(Tally.all.call()) == {"a": 2, "b": 3}


@in_event_loop
async def test_pending_and_failed_timers_survive_reordered_parameters(old):
    async with old("shop") as nodes:
        await nodes.start("ABC", Shop)
        await nodes.until_converted("ABC")
        await nodes.stop(*"ABC")
        await nodes.start("ABC", EditedShop)
        async with connect(nodes.cluster) as cluster:
            assert await cluster.change(Objects.retry_failed.call(None)) == 1
        await asyncio.sleep(5)
        assert (await nodes.ask(Shop.everything.call()))[2] == ["milk for bob"]
        machine = nodes.servers["A"].replica.machine
        assert list(machine.objects.calls.values()) == [Shop.remind.call("ann", "tea").payload]


@in_event_loop
async def test_a_quorum_suffices_and_the_lagging_member_follows_with_a_copy(old):
    async with old("lagging") as nodes:
        await nodes.start("AB", Shop)
        assert await nodes.call(Shop.add.call("jam")) == 2
        await nodes.start("C", Shop)
        await nodes.until_converted("C")
        assert (await nodes.ask(Shop.everything.call(), "C"))[0] == {"tea": 5, "jam": 2}
    for name in "ABC":
        assert (nodes.root / name / CLASSIC_STATE).is_dir()


@in_event_loop
async def test_a_member_whose_class_is_edited_too_early_recovers_by_one_repair(old):
    async with old("lagging") as nodes:
        await nodes.start("AB", Shop)
        await nodes.until_converted("AB")
        await nodes.stop(*"AB")
        await nodes.start("AB", EditedShop)
        ticket = await nodes.call(EditedShop.draw.call())
        with pytest.raises(FaultError, match=r"Upgrade with the class unchanged.*paxos repair"):
            await nodes.start("C", EditedShop)
        await repair(nodes.cluster, nodes.root / "C", "A", timeout=30)
        await nodes.start("C", EditedShop)
        assert await nodes.ask(EditedShop.drawn.call(), "C") == {ticket}


@in_event_loop
async def test_a_class_that_has_stored_the_time_needs_the_setting(old):
    async with old("stamps") as nodes:
        with pytest.raises(FaultError, match="accept_changed_replay"):
            await nodes.start("A", Stamps)


@in_event_loop
async def test_without_an_agreeing_quorum_only_commands_fail(old, tmp_path):
    async with old("stamps", accept_changed_replay=True) as nodes:
        await nodes.start("ABC", Stamps)
        with pytest.raises(RefusedError, match=r"between A, B, C.*paxos repair --from"):
            await nodes.call(Stamps.stamp.call())
        async with connect(nodes.cluster) as cluster:
            await cluster.dict[str, int]("prices").set("jam", 4)
            assert await cluster.dict[str, int]("prices").get("tea") == 3
        states = [await nodes.ask(Stamps.all.call(), name) for name in "ABC"]
        await create_backup(nodes.cluster, tmp_path / "backup")
        await nodes.stop(*"ABC")
        await nodes.start("ABC", Stamps)
        assert [await nodes.ask(Stamps.all.call(), name) for name in "ABC"] == states
        assert len({stamp for (stamp,) in states}) == 3
        assert not nodes.errors


@in_event_loop
async def test_a_repair_settles_it_and_the_last_node_stops_until_its_own(old):
    async with old("stamps", accept_changed_replay=True) as nodes:
        await nodes.start("ABC", Stamps)
        with pytest.raises(RefusedError):
            await nodes.call(Stamps.stamp.call())
        (chosen,) = await nodes.ask(Stamps.all.call(), "A")
        await nodes.stop("B")
        await repair(nodes.cluster, nodes.root / "B", "A", timeout=30)
        await nodes.start("B", Stamps)
        await until(lambda: "C" in nodes.errors)
        assert "paxos repair --from" in str(nodes.errors["C"])
        assert await nodes.call(Stamps.stamp.call()) == 2
        await repair(nodes.cluster, nodes.root / "C", "B", timeout=30)
        await nodes.start("C", Stamps)
        states = [await nodes.ask(Stamps.all.call(), name) for name in "ABC"]
        assert states == [[chosen, states[0][1]]] * 3


@in_event_loop
async def test_a_backup_of_the_old_release_crosses_the_boundary(old, tmp_path):
    source = old("shop")
    async with restored(source, source.root / "backup", tmp_path / "new") as nodes:
        await nodes.start("ABC", Shop)
        assert await nodes.call(Shop.add.call("tea")) == 6
        await nodes.until_converted("ABC")
        assert await nodes.ask(Shop.opening.call()) > 1 << 40


@in_event_loop
async def test_a_backup_from_before_the_seal_starts_a_cluster_with_that_state(old, tmp_path):
    async with old("stamps", accept_changed_replay=True) as source:
        await source.start("ABC", Stamps)
        with pytest.raises(RefusedError):
            await source.call(Stamps.stamp.call())
        (stamp,) = await source.ask(Stamps.all.call(), "B")
        await create_backup(source.cluster, tmp_path / "backup", node_id="B")
    async with restored(source, tmp_path / "backup", tmp_path / "new") as nodes:
        await nodes.start("ABC", Stamps)
        assert await nodes.call(Stamps.stamp.call()) == 2
        assert (await nodes.ask(Stamps.all.call()))[0] == stamp


@in_event_loop
async def test_after_a_backup_with_records_the_leader_runs_the_hook(old, tmp_path):
    async with old("shop") as source:
        await source.start("ABC", Shop)
        await source.call(Shop.add.call("tea"))
        await create_backup(source.cluster, tmp_path / "backup")
    async with restored(source, tmp_path / "backup", tmp_path / "new") as nodes:
        await nodes.start("ABC", Shop)
        assert await nodes.call(Shop.add.call("tea")) == 7
        assert await nodes.ask(Shop.opening.call()) > 1 << 40
        assert nodes.stage("A") == "once"


@in_event_loop
async def test_a_class_that_joins_a_log_of_objects_never_runs_on_every_node(old):
    async with old("objects") as nodes:
        await nodes.start("ABC", EditedShop)
        with pytest.raises(UnknownCommandError):
            await nodes.call(EditedShop.draw.call())
        await asyncio.sleep(1)
        async with nodes.client() as client:
            await client.activate_version(1)
        ticket = await nodes.call(EditedShop.draw.call())
        await nodes.stop(*"ABC")
        await nodes.start("ABC", EditedShop)
        for name in "ABC":
            assert await nodes.ask(EditedShop.drawn.call(), name) == {ticket}
            assert nodes.stage(name) == "once"


@in_event_loop
async def test_one_classic_member_keeps_the_log_classic_until_all_allow_records(old):
    async with old("tally") as nodes:
        await nodes.start("C", ClassicTally)
        await nodes.start("AB", Tally)
        assert await nodes.call(Tally.add.call("a")) == 3
        await nodes.stop("C")
        assert await nodes.call(Tally.add.call("a")) == 4
        await asyncio.sleep(5)
        assert nodes.stage("A") == "classic"
        await nodes.start("C", Tally)
        await nodes.until_converted("ABC")
        assert await nodes.call(Tally.add.call("a")) == 5


class LateDoublingTally(Tally):
    """Differs only in the last call, which a killed node does not know to be chosen."""

    machine_name = "Tally"

    @command
    def add(self, key: str) -> int:
        self.counts[key] = self.counts.get(key, 0) + (2 if key == "b" else 1)
        return self.counts[key]


@pytest.mark.parametrize(
    ("data", "machine"),
    [("tally", DoublingTally), ("tally", TallyWithSet), ("killed", LateDoublingTally)],
)
def test_a_refused_start_leaves_the_directories_to_the_old_release(old, data, machine):
    nodes = old(data)

    @in_event_loop
    async def refuse():
        async with nodes:
            for name in "ABC":
                with pytest.raises(FaultError, match=r"old code|class unchanged"):
                    await nodes.start(name, machine)

    refuse()
    result = run_old_release("read", nodes.root)
    assert result.stdout == f"{COUNTS}\n", result.stderr


class CachingTally(Tally):
    __slots__ = ("log",)
    machine_name = "Tally"

    def __init__(self):
        self.log = logging.getLogger("tally")


class DeclaredTally(CachingTally):
    runs_on_every_node = False


@in_event_loop
async def test_a_class_with_other_attributes_must_choose_before_its_directory_changes(old):
    async with old("alone") as nodes:
        before = contents_of(nodes.root)
        with pytest.raises(MisuseError, match=r"log is not annotated.*runs_on_every_node"):
            await nodes.start("A", CachingTally)
        assert contents_of(nodes.root) == before
        await nodes.start("A", DeclaredTally)
        await nodes.until_converted("A")
        assert await nodes.call(Tally.add.call("a")) == 3


def contents_of(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


class HoardingShop(Shop):
    """Would give the orders that a lagging member has missed another effect."""

    machine_name = "Shop"

    @command
    def order(self, item: str, count: int) -> None:
        self.orders.append(Order(item, 100 * count))


@in_event_loop
async def test_a_member_that_has_missed_old_calls_gets_the_sealed_state_instead(old):
    async with old("lagging") as nodes:
        await nodes.start("AB", Shop)
        await nodes.until_converted("AB")
        await nodes.start("C", HoardingShop)
        await nodes.until_converted("C")
        assert await nodes.ask(Shop.everything.call(), "C") == SHOP


@in_event_loop
async def test_an_empty_cluster_with_records_tells_classic_code_how_to_start_again(old):
    async with old("alone") as nodes:
        shutil.rmtree(nodes.root / "A")
        await nodes.start("A", Tally)
        await until(lambda: nodes.servers["A"].cluster_id)
        await nodes.stop("A")
        with pytest.raises(MisuseError, match="create the cluster again"):
            await nodes.start("A", ClassicTally)
