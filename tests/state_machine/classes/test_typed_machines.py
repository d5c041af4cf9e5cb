"""A typed machine encodes its calls, results and state from annotations."""

from __future__ import annotations

from inspect import signature

import pytest

from paxos.codec import MalformedError
from paxos.errors import MisuseError
from paxos.state_machine import (
    CommandError,
    MalformedCommandError,
    TypedStateMachine,
    UnknownCommandError,
    command,
)
from paxos.state_machine import MachineMethod as Operation
from paxos.state_machine._classic.chunking import ITEMS_PER_PART
from state_machine.machines import Inventory


def test_a_command_can_be_called_as_a_plain_method() -> None:
    inventory = Inventory()
    inventory.put("bolt", 3)
    assert inventory.reserve("bolt") == 2


def test_a_call_names_the_command_and_is_applied_like_the_method() -> None:
    inventory = Inventory()
    call = Inventory.put.call("bolt", count=3)
    assert call.name == "put"
    assert call.decode(inventory.apply(call.payload)) == 3


def test_a_parameter_with_a_default_may_be_left_out() -> None:
    inventory = Inventory()
    inventory.put("bolt", 3)
    inventory.apply(Inventory.reserve.call("bolt").payload)
    assert inventory.stock == {"bolt": 2}


def test_a_query_is_called_like_a_command() -> None:
    inventory = Inventory()
    inventory.put("bolt", 3)
    call = Inventory.there.call("bolt")
    assert call.decode(inventory.query(call.payload)) == 3


def test_commands_and_queries_are_not_interchangeable() -> None:
    with pytest.raises(UnknownCommandError):
        Inventory().query(Inventory.put.call("bolt", 3).payload)
    with pytest.raises(UnknownCommandError):
        Inventory().apply(Inventory.there.call("bolt").payload)


@pytest.mark.parametrize(
    ("args", "kwargs"),
    [((), {}), ((1, 1), {}), (("bolt", "1"), {}), (("bolt", 1, 1), {}), (("bolt",), {"number": 1})],
)
def test_invalid_arguments_are_refused_at_the_call_site(
    args: tuple[object, ...], kwargs: dict[str, object]
) -> None:
    with pytest.raises(MisuseError, match=r"signature is put\(item: .*str.*, count: .*int.*\)"):
        Inventory.put.call(*args, **kwargs)  # type: ignore[arg-type]  # that is the point


def test_an_oversized_number_is_refused_at_the_call_site() -> None:
    with pytest.raises(MisuseError, match="signature is put"):
        Inventory.put.call("bolt", 1 << 64)


def test_a_result_of_the_wrong_type_is_detected() -> None:
    with pytest.raises(MalformedError, match="cannot decode the result of put"):
        Inventory.put.call("bolt", 1).decode(b"\xa3two")


@pytest.mark.parametrize(
    "payload", [b"\x92\xa3put\xa4bolt", b"\x93\xa3put\x01\x01", b"\x91\xa3put"]
)
def test_a_known_command_with_invalid_arguments_is_malformed(payload: bytes) -> None:
    with pytest.raises(MalformedCommandError, match="the arguments of put do not fit"):
        Inventory().apply(payload)


@pytest.mark.parametrize("payload", [b"", b"\x00", b"\x91\xa2pu", b"\x92\xa4puts\xc0", b"\xa3put"])
def test_bytes_without_a_command_prefix_are_an_unknown_command(payload: bytes) -> None:
    with pytest.raises(UnknownCommandError):
        Inventory().apply(payload)


@pytest.mark.parametrize("start", [b"\x93\xa3put", b"\x93\xa3put\xa1x", b"\x94\xa3put\xa1x\x01"])
def test_deeply_nested_bytes_are_malformed_at_any_stack_depth(start: bytes) -> None:
    with pytest.raises(MalformedCommandError):
        Inventory().apply(start + b"\x91" * 200_000 + b"\xc0")


def test_a_rejected_command_leaves_the_state_unchanged() -> None:
    inventory = Inventory()
    with pytest.raises(CommandError, match="only 0 of bolt are there"):
        inventory.reserve("bolt", 2)
    assert inventory.stock == {}


def test_a_long_command_error_message_is_truncated() -> None:
    assert len(str(CommandError("x" * 5000))) == 1000


def test_machines_do_not_share_initial_values() -> None:
    one, other = Inventory(), Inventory()
    one.put("bolt", 1)
    assert other.stock == {}


def test_an_initial_value_may_come_from_the_class_or_from_init() -> None:
    class Shelf(TypedStateMachine):
        room: int = 7
        names: list[str] = ["first"]  # noqa: RUF012 - each machine gets its own

        def __init__(self, room: int) -> None:
            self.room = room  # and no word to the base class is needed

    assert (Shelf(9).room, Shelf(room=8).room, Shelf(9).names) == (9, 8, ["first"])
    assert list(signature(Shelf.__init__).parameters) == ["self", "room"]


@pytest.mark.parametrize("count", [0, 1, ITEMS_PER_PART, ITEMS_PER_PART + 1, 3 * ITEMS_PER_PART])
def test_a_restored_state_is_equal_and_in_the_same_order(count: int) -> None:
    inventory = Inventory()
    for number in reversed(range(count)):
        inventory.put(f"item {number}", number + 1)
        inventory.reserve(f"item {number}")
    restored = Inventory()
    restored.restore(inventory.snapshot())
    assert list(restored.stock.items()) == list(inventory.stock.items())
    assert (restored.reserved, restored.moved) == (inventory.reserved, inventory.moved)
    assert list(restored.snapshot()) == list(inventory.snapshot())


def test_restore_rejects_a_repeated_value_that_cannot_be_split() -> None:
    (*_, moved) = Inventory().snapshot()
    with pytest.raises(TypeError, match="only dicts, lists and structs can be split"):
        Inventory().restore([moved, moved])


def test_an_attribute_missing_from_a_snapshot_keeps_its_initial_value() -> None:
    old, new = Inventory(), Inventory()
    old.put("bolt", 1)
    assert not any(b"notes" in chunk for chunk in old.snapshot())
    new.restore(old.snapshot())
    assert new.notes == {}


def test_an_unannotated_attribute_is_detected_at_the_first_command() -> None:
    class Forgetful(TypedStateMachine):
        @command
        def run(self) -> None:
            self.extra = 1

    with pytest.raises(MisuseError, match="extra is not annotated"):
        Forgetful().apply(Forgetful.run.call().payload)


def test_a_snapshot_holds_an_attribute_as_its_declared_type() -> None:
    class Balance(TypedStateMachine):
        euros: float = 0.0

    balance = Balance()
    balance.euros = 1  # outside of a command, so it is not normalized
    restored = Balance()
    restored.restore(balance.snapshot())
    assert repr(restored.euros) == "1.0"
    assert list(restored.snapshot()) == list(balance.snapshot())


def test_a_subclass_has_the_commands_and_attributes_of_its_base() -> None:
    class Larger(Inventory):
        shelves: int = 0

        @command
        def build(self) -> int:
            self.shelves += 1
            return self.shelves

    larger = Larger()
    larger.apply(Larger.put.call("bolt", 1).payload)
    assert larger.apply(Larger.build.call().payload) == b"\x01"
    assert [chunk[2:10] for chunk in larger.snapshot()][-1] == b"shelves\x01"


def test_an_operation_says_how_to_call_it() -> None:
    assert isinstance(Inventory.put, Operation)
    assert Inventory.put.__doc__ == "Put some more there; return how many there are."
    assert str(Inventory.reserve).startswith("reserve(item: ")


def test_calling_a_command_on_the_class_suggests_call() -> None:
    with pytest.raises(MisuseError, match=r"write Inventory\.put\.call"):
        Inventory.put("bolt", 3)  # type: ignore[operator]  # that is the point


def test_an_operation_outside_a_machine_cannot_build_calls() -> None:
    @command
    def lost(self: object) -> None: ...

    with pytest.raises(MisuseError, match="needs a class derived from"):
        lost.call()


def test_subclasses_inherit_the_snapshot_is_stable_flag() -> None:
    class Large(Inventory):
        snapshot_is_stable = False

    class Larger(Large):
        more: int = 0

    assert (Inventory.snapshot_is_stable, Large.snapshot_is_stable, Larger.snapshot_is_stable) == (
        True,
        False,
        False,
    )


def test_a_command_keeps_its_docstring() -> None:
    class Shelf(TypedStateMachine):
        @command
        def put(self, count: int) -> None:
            """Put some there."""

    assert Shelf.put.__doc__ == Shelf().put.__doc__ == "Put some there."


@pytest.mark.parametrize(
    "payload", [b"\x91\xa3put", b"\x93\xa3put\x01\x02"], ids=["missing", "extra"]
)
def test_a_call_with_the_wrong_number_of_arguments_is_malformed(payload: bytes) -> None:
    """Newer code may have added the extra parameter, and would get a different result."""

    class Shelf(TypedStateMachine):
        @command
        def put(self, count: int) -> None: ...

    with pytest.raises(MalformedCommandError, match="the arguments of put do not fit"):
        Shelf().apply(payload)
