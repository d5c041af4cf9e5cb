"""A caller catches the subclass of `CommandError` that a command or query has raised."""

import sys
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import pytest

from paxos._wire.rpc import Answered
from paxos.log.entries import Commands
from paxos.runtime import serve_log
from paxos.runtime._sockets import protocol
from paxos.runtime._sockets.log_protocol import decode_reply
from paxos.state_machine import CommandError, Replica, TypedStateMachine, command, query
from paxos.state_machine._calls.error_details import (
    MAX_DETAILS_BYTES,
    describe_error,
    rebuild_error,
)
from paxos.state_machine._calls.sessions import (
    ClientRequest,
    CloseSession,
    OpenSession,
    SessionID,
    encode_request,
)
from paxos.state_machine._errors import UnknownCommandError
from paxos.testing import LocalCluster
from runtime.event_loop import in_event_loop
from runtime.log_loopback import log_loopback


class ShopError(CommandError):
    pass


class SoldOutError(ShopError):
    def __init__(self, item, left):
        super().__init__(f"only {left} of {item}")
        self.item = item
        self.left = left


@dataclass
class ClosedError(ShopError):
    until: object

    def __str__(self):
        return f"closed until {self.until}"


@dataclass
class Seat:
    row: int


@dataclass
class TakenError(ShopError):
    seats: list[Seat]

    def __post_init__(self):
        super().__init__("taken")


class MissingError(ShopError, KeyError):
    pass


class RetiredError(UnknownCommandError):
    pass


ERRORS = {
    "no subclass": (lambda: CommandError("no"), CommandError),
    "plain": (lambda: ShopError("no"), ShopError),
    "no message": (ShopError, ShopError),
    "own init": (lambda: SoldOutError("tea", 2), SoldOutError),
    "own str": (lambda: ClosedError(9), ClosedError),
    "quoting base": (lambda: MissingError("tea"), MissingError),
    "other verdict": (lambda: RetiredError("gone"), RetiredError),
    "large attribute": (lambda: SoldOutError("t" * MAX_DETAILS_BYTES, 2), SoldOutError),
    "large integer": (lambda: SoldOutError("tea", 1 << 70), SoldOutError),
    "str needs a list": (lambda: ClosedError([9]), ClosedError),
    "str needs too much": (lambda: ClosedError([9] * 300), ShopError),
}
"""What a node raises, and the class that the caller gets."""

SESSION = SessionID(0, 0)


class Shop(TypedStateMachine):
    @command
    def buy(self, case: str) -> None:
        self.look(case)

    @query
    def look(self, case: str) -> None:
        make, _ = ERRORS[case]
        raise make()


def apply(replica, request):
    (outcome,) = replica.apply(replica.applied_below, Commands((encode_request(request),)))
    return outcome


def buy(case, sequence=0):
    return ClientRequest(SESSION, sequence, sequence, Shop.buy.call(case).payload)


def after_buying(case, machine=Shop):
    replica = Replica(machine)
    apply(replica, OpenSession(1))
    apply(replica, buy(case))
    return replica


@pytest.mark.parametrize("case", ERRORS)
def test_a_retry_raises_the_closest_class_with_the_same_message(case):
    make, expected = ERRORS[case]
    outcome = apply(after_buying(case), buy(case))
    with pytest.raises(CommandError) as caught:
        outcome.value()
    assert outcome.repeated
    assert type(caught.value) is expected
    assert str(caught.value) == str(make())


WITH_ATTRIBUTES = [
    *map(ClosedError, [b"x", bytearray(1), Decimal("1.50"), UUID(int=1), timedelta(1)]),
    *map(ClosedError, [date(2030, 1, 1), time(9), datetime(2030, 1, 1, tzinfo=UTC)]),
    *map(ClosedError, [[], (1, 1.0, None), {True}, frozenset("a"), {(1, 2): [Decimal(1)]}]),
    TakenError([Seat(1)]),
]


@pytest.mark.parametrize("error", WITH_ATTRIBUTES, ids=repr)
def test_an_attribute_keeps_its_type_and_value(error):
    details = describe_error(error, CommandError, str(error))
    assert repr(rebuild_error(details, CommandError, str(error))) == repr(error)


@pytest.mark.parametrize("seats", [[Seat(9)] * 300, "9" * 2000, 1 << 70, object()], ids=type)
def test_a_dataclass_keeps_its_class_if_a_field_is_not_sent(seats):
    details = describe_error(TakenError(seats), CommandError, "taken")
    error = rebuild_error(details, CommandError, "taken")
    assert type(error) is TakenError
    assert str(error) == "taken"
    assert not hasattr(error, "seats")


def test_a_missing_field_does_not_affect_later_errors():
    for seats in [Seat(9)] * 300, [Seat(9)]:
        details = describe_error(TakenError(seats), CommandError, "taken")
        error = rebuild_error(details, CommandError, "taken")
    assert repr(error) == "TakenError(seats=[Seat(row=9)])"


@pytest.mark.parametrize("options", [{}, {"slots": True}, {"eq": False}], ids=str)
def test_a_missing_field_neither_defines_nor_changes_a_class(options):
    @dataclass(**options)
    class FullError(ShopError):
        seats: list[int]

        def __str__(self):
            return "full"

    details = describe_error(FullError([9] * 2000), CommandError, "full")
    original = FullError.__repr__
    assert type(rebuild_error(details, CommandError, "full")) is FullError
    assert not FullError.__subclasses__()
    assert FullError.__repr__ is original


def test_the_class_of_an_error_changes_no_digest_and_no_outcome():
    class Earlier(TypedStateMachine):
        @command
        def buy(self, case: str) -> None:
            raise CommandError("no")

    old = after_buying("plain", Earlier)
    new = after_buying("plain")
    assert apply(old, buy("plain")) == apply(new, buy("plain"))
    assert old.digest == new.digest
    assert list(old.snapshot()) == list(new.snapshot())


def test_a_result_from_a_snapshot_keeps_only_its_message():
    snapshot = after_buying("own init").snapshot()
    chunks = list(snapshot)
    restored = Replica(Shop)
    restored.restore(snapshot.description, chunks)
    with pytest.raises(CommandError, match="only 2 of tea") as caught:
        apply(restored, buy("own init")).value()
    assert type(caught.value) is CommandError


@pytest.mark.parametrize("request_", [buy("no subclass", sequence=1), CloseSession(SESSION)])
def test_details_are_dropped_with_their_result(request_):
    replica = after_buying("plain")
    apply(replica, request_)
    assert not replica._executor.sessions._detailed


@pytest.mark.parametrize(
    ("on_node", "in_client", "expected"),
    [
        ("shop", ["bank", "shop"], "shop"),
        ("__main__", ["shop"], "shop"),
        ("own_code.shop", ["app.shop"], "app.shop"),
        ("shop", ["__main__"], "__main__"),
        ("shop", ["bank"], None),
        ("__main__", ["bank", "shop"], None),
        ("this", [], None),
    ],
)
def test_a_class_is_found_only_if_it_is_loaded_and_unambiguous(on_node, in_client, expected):
    base_on_node = type("Base", (CommandError,), {})
    base = type("Base", (CommandError,), {})
    raised = type("Gone", (base_on_node,), {"__module__": on_node})("no")
    classes = {module: type("Gone", (base,), {"__module__": module}) for module in in_client}
    rebuilt = rebuild_error(describe_error(raised, base_on_node, "no"), base, "no")
    assert type(rebuilt) is classes.get(expected, type(None))
    assert "this" not in sys.modules


@pytest.mark.parametrize("details", [b"", b"\xc1", b"\x91\x01"])
def test_unreadable_details_are_ignored(details):
    assert rebuild_error(details, CommandError, "no") is None


def test_blocking_callers_get_the_class_and_its_attributes():
    look = Shop.look.call("own init")
    with LocalCluster(machine=Shop) as cluster:
        for client in (cluster, cluster.program(cluster.leader)):
            with pytest.raises(SoldOutError) as caught:
                client.call(Shop.buy.call("own init"))
            assert vars(caught.value) == {"item": "tea", "left": 2}
            with pytest.raises(SoldOutError):
                client.ask(look)
            with pytest.raises(SoldOutError):
                client.ask(look, stale=True)
            with pytest.raises(SoldOutError):
                next(client.watch(look))


@in_event_loop
async def test_a_log_without_objects_reports_the_class(tmp_path):
    with log_loopback(tmp_path, "A") as log:
        async with serve_log(log.cluster, log.data_dir("A"), Shop), log.client() as client:
            with pytest.raises(SoldOutError):
                await client.call(Shop.buy.call("own init"))


REPLY = (
    b"\x93\xa8answered\x01\x96\x92\x00\x00\x00\x01\xc4\x0donly 2 of tea\xc3\xc4\x37\x94\x92"
    b"\x92\xa4shop\xacSoldOutError\x92\xa4shop\xa9ShopError"
    b"\xc0\x82\xa4item\xa3tea\xa4left\x02\x80"
)


def test_a_reply_with_details_keeps_its_format(monkeypatch):
    for cls in SoldOutError, ShopError:
        monkeypatch.setattr(cls, "__module__", "shop")
    with pytest.raises(SoldOutError, match="only 2 of tea") as caught:
        decode_reply(REPLY).outcome.value()
    assert vars(caught.value) == {"item": "tea", "left": 2}
    reply = Answered(1, apply(after_buying("own init"), buy("own init")))
    assert protocol.encode(reply)[protocol.FRAME.size :] == REPLY


def test_attributes_that_are_not_scalars_keep_their_format(monkeypatch):
    for cls in ClosedError, TakenError, ShopError:
        monkeypatch.setattr(cls, "__module__", "shop")
    fixture = Path(__file__).parents[1] / "fixtures" / "error-details-0.9.0.hex"
    written = [describe_error(error, CommandError, str(error)).hex() for error in WITH_ATTRIBUTES]
    assert written == fixture.read_text().split()
