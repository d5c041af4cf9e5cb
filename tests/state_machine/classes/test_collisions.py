"""Names that hide the library's are reported, whichever way a node runs the class."""

from collections.abc import Iterable, Iterator
from typing import Any

import pytest

from paxos.errors import MisuseError
from paxos.objects import join
from paxos.objects._machine.machine import Objects
from paxos.runtime import serve_log
from paxos.state_machine import StateMachine, TypedStateMachine, command, query
from paxos.state_machine._classes.collisions import check_identity, collisions_of
from paxos.state_machine._classes.key_values import KeyValues
from paxos.testing import LocalCluster
from runtime.event_loop import in_event_loop
from runtime.log_loopback import log_loopback
from state_machine.machines import Journal

NAMES = [name for name in dir(TypedStateMachine) if not name.startswith(("__", "_abc"))]
PUBLIC = [name for name in NAMES if not name.startswith("_")]
KINDS = ["command", "query", "attribute", "method"]
SEEN: dict[str, bool] = {}


def class_with(kind: str, name: str) -> Any:
    def method(self: Any, first: str, second: str) -> None:
        pass

    method.__name__ = name
    members = {"command": command(method), "query": query(method), "attribute": 0, "method": method}
    annotations = {name: int} if kind == "attribute" else {}
    return type("Shop", (TypedStateMachine,), {name: members[kind], "__annotations__": annotations})


async def start(way: str, cls: Any, directory: Any) -> None:
    with log_loopback(directory, "A") as log:
        node: Any = serve_log(log.cluster, log.data_dir("A"), cls)
        if way == "join":
            node = join(log.cluster, "A", machine=cls, data_dir=log.data_dir("A"))
        async with node:
            pass


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize("kind", ["command", "query", "attribute"])
def test_each_member_of_the_base_classes_is_reserved(kind: str, name: str) -> None:
    try:
        cls = class_with(kind, name)
        check_identity(cls)
        report = " ".join(collisions_of(cls()))
    except (MisuseError, TypeError) as error:
        report = str(error)
    # Defining the class already calls `_inspect_class`, and fails.
    assert f"Shop.{name}" in report or (name == "_inspect_class" and report)


@pytest.mark.long
@pytest.mark.parametrize("name", PUBLIC)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("way", ["join", "serve_log"])
@in_event_loop
async def test_a_node_reports_each_collision_when_it_starts(way, kind, name, tmp_path, caplog):
    try:
        await start(way, class_with(kind, name), tmp_path)
        report = caplog.text
    except MisuseError as error:
        report = str(error)
    assert f"Shop.{name}" in report


def test_an_instance_variable_of_a_machine_of_bytes_is_reported() -> None:
    machine = Journal()
    vars(machine)["query"] = "select 1"
    (warning,) = collisions_of(machine)
    assert "the attribute Journal.query hides StateMachine.query" in warning


class Overrides(TypedStateMachine):
    version = 2
    machine_name = "Shop"
    snapshot_is_stable = False

    def restore(self, chunks: Iterable[bytes]) -> None:
        super().restore(chunks)

    def on_new_cluster(self, position: int) -> None:
        pass


@pytest.mark.parametrize("cls", [Overrides, Journal, KeyValues, Objects])
def test_overrides_are_no_collisions(cls: type[StateMachine]) -> None:
    assert not list(collisions_of(cls()))


@pytest.mark.long
def test_no_comparison_runs_a_command_named_snapshot() -> None:
    class Camera(TypedStateMachine):
        taken: int = 0

        @command
        def snapshot(self) -> int:  # type: ignore[override]  # the mistake under test
            self.taken += 1
            return self.taken

    with LocalCluster(Camera) as cluster:
        cluster.call(Camera.snapshot.call())
        cluster.sleep(15)
        cluster.check_replicas()
        assert cluster.call(Camera.snapshot.call()) == 2


@pytest.mark.parametrize("way", ["join", "serve_log"])
@in_event_loop
async def test_a_class_is_linted_however_it_runs(way, tmp_path, caplog):
    class Visits(TypedStateMachine):
        @command(since=2)
        def restore(self, name: str) -> None:  # type: ignore[override]  # the mistake under test
            pass

    await start(way, Visits, tmp_path)
    assert "declares a lower version" in caplog.text
    assert "the command Visits.restore hides" in caplog.text


@in_event_loop
async def test_join_warns_of_a_stable_snapshot_that_is_a_generator(tmp_path, caplog):
    class Lazy(TypedStateMachine):
        def snapshot(self) -> Iterator[bytes]:
            yield from super().snapshot()

    await start("join", Lazy, tmp_path)
    assert "Lazy.snapshot is a generator" in caplog.text
