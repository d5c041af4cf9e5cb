"""A replica applies chosen entries in order, and stops if it could diverge."""

from __future__ import annotations

import signal
import sys
from asyncio import CancelledError
from collections.abc import Callable, Iterable
from functools import partial

import pytest

from paxos.errors import MisuseError
from paxos.log.entries import NO_OP, Change, Commands, Configuration, Configurations, Member
from paxos.state_machine import MachineError, StateMachine, TypedStateMachine, query
from paxos.state_machine._calls.sessions import ActivateVersion, Outcome, Verdict, encode_request
from paxos.state_machine._replica.executor import OutdatedError
from paxos.state_machine._replica.replica import Replica
from state_machine.machines import Inventory, Journal, apply_next, plain

OLD = Configuration.of([Member("A", "1"), Member("B", "1"), Member("C", "1")])
NEW = Configuration.of([*OLD.members, Member("D", "1", "d.example:7001")])


def test_each_command_has_its_outcome_in_order() -> None:
    outcomes = Replica(Journal).apply(0, plain(b"x", b"no", b"y"))
    assert [outcome.verdict for outcome in outcomes] == [
        Verdict.ANSWERED,
        Verdict.REJECTED,
        Verdict.ANSWERED,
    ]
    assert [outcome.answer for outcome in outcomes] == [b"1 x", b"no is no", b"2 y"]


@pytest.mark.parametrize("slot", [0, 2, 7])
def test_a_slot_that_is_not_the_next_is_refused(slot: int) -> None:
    replica = Replica(Journal)
    replica.apply(0, NO_OP)
    with pytest.raises(MisuseError, match="expected slot 1"):
        replica.apply(slot, NO_OP)
    replica.apply(1, NO_OP)


def test_a_no_op_changes_only_the_digest() -> None:
    replica = Replica(Journal)
    state, log = replica.state_digest(), replica.digest
    assert replica.apply(0, NO_OP) == []
    assert (replica.applied_below, replica.state_digest()) == (1, state)
    assert replica.digest != log


def test_a_membership_change_is_remembered_for_the_slots_it_applies_to() -> None:
    replica = Replica(Journal, configurations=Configurations.fixed(OLD), window=4)
    replica.apply(0, Change(NEW))
    assert [replica.configurations.at(slot) for slot in (3, 4)] == [OLD, NEW]


def test_superseded_configurations_are_forgotten() -> None:
    replica = Replica(Journal, configurations=Configurations.fixed(OLD), window=2)
    for slot in range(20):
        replica.apply(slot, Change(NEW if slot % 2 else OLD))
    assert len(replica.configurations.steps) <= 4


def test_a_change_needs_the_window_of_the_log() -> None:
    replica = Replica(Journal)
    with pytest.raises(MisuseError, match="the log's window"):
        replica.apply(0, Change(NEW))
    assert replica.applied_below == 0


def test_a_query_reads_and_leaves_no_trace() -> None:
    replica = Replica(Journal)
    replica.apply(0, plain(b"x"))
    before = replica.digest, replica.state_digest()
    assert replica.query(b"0").value() == b"x"
    assert (replica.digest, replica.state_digest()) == before


def test_the_outcome_of_a_query_has_no_session_or_sequence_number() -> None:
    replica = Replica(Journal)
    replica.apply(0, plain(b"x"))
    outcome = replica.query(b"0")
    assert outcome == Outcome(None, 0, Verdict.ANSWERED, outcome.answer)


def test_a_query_that_fails_stops_nothing() -> None:
    replica = Replica(Journal)
    with pytest.raises(MachineError, match="a query failed: KeyError"):
        replica.query(b"bug")
    replica.apply(0, plain(b"x"))


@pytest.mark.parametrize("error", [SystemExit, CancelledError, BaseException])
def test_a_query_that_calls_exit_only_fails(error: type[BaseException]) -> None:
    class Parser(Journal):
        def query(self, query: bytes) -> bytes:
            raise error  # `argparse` exits, and libraries in Rust have panics of their own

    with pytest.raises(MachineError, match=f"a query failed: {error.__name__}"):
        Replica(Parser).query(b"--help")


def test_a_signal_during_a_query_propagates() -> None:
    class Told(Journal):
        def query(self, query: bytes) -> bytes:
            signal.raise_signal(signal.SIGTERM)
            return b""

    before = signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    try:
        with pytest.raises(SystemExit):
            Replica(Told).query(b"")
    finally:
        signal.signal(signal.SIGTERM, before)


@pytest.mark.parametrize(
    ("handler", "raised"),
    [(signal.default_int_handler, KeyboardInterrupt), (signal.SIG_IGN, MachineError)],
)
def test_keyboard_interrupt_in_a_query_propagates_only_if_ctrl_c_can_raise_it(
    handler: Callable[..., object], raised: type[BaseException]
) -> None:
    class Interrupted(Journal):
        def query(self, query: bytes) -> bytes:
            raise KeyboardInterrupt

    before = signal.signal(signal.SIGINT, handler)
    try:
        with pytest.raises((KeyboardInterrupt, MachineError)) as caught:
            Replica(Interrupted).query(b"")
    finally:
        signal.signal(signal.SIGINT, before)
    assert caught.type is raised


class Stopping:
    """A handler of signals that is an object."""

    def __call__(self, *_: object) -> None:
        raise TimeoutError


def stop(*_: object) -> None:
    raise BaseException  # noqa: TRY002 - a program may have its own


@pytest.mark.parametrize("handler", [stop, partial(stop, 1), Stopping()])
def test_a_signal_during_a_command_stops_the_replica(handler: Callable[..., None]) -> None:
    class Told(Journal):
        def apply(self, command: bytes) -> bytes:
            signal.raise_signal(signal.SIGTERM)
            return command

    replica = Replica(Told)
    before = signal.signal(signal.SIGTERM, handler)
    try:
        with pytest.raises((BaseException, MachineError)):
            replica.apply(0, plain(b"x"))
    finally:
        signal.signal(signal.SIGTERM, before)
    assert replica.applied_below == 0


def logged(function: Callable[..., object]) -> Callable[..., object]:
    """A decorator without `functools.wraps`."""

    def run(*given: object) -> object:
        return function(*given)

    return run


def test_a_command_that_shares_a_decorator_with_a_handler_is_not_a_signal() -> None:
    class Logged(Journal):
        apply = logged(Journal.apply)

    before = signal.signal(signal.SIGTERM, logged(stop))
    try:
        (outcome,) = Replica(Logged).apply(0, plain(b"bug"))
    finally:
        signal.signal(signal.SIGTERM, before)
    assert outcome.answer == b"the state machine failed with KeyError"


def test_a_decorated_handler_is_recognized_as_a_signal() -> None:
    class Told(Journal):
        def apply(self, command: bytes) -> bytes:
            signal.raise_signal(signal.SIGTERM)
            return command

    before = signal.signal(signal.SIGTERM, logged(Stopping()))
    try:
        with pytest.raises(MachineError, match="TimeoutError"):
            Replica(Told).apply(0, plain(b"x"))
    finally:
        signal.signal(signal.SIGTERM, before)


def test_a_machine_without_queries_reports_that_it_has_none() -> None:
    class Mute(Journal):
        query = StateMachine.query

    outcome = Replica(Mute).query(b"x")
    assert outcome.verdict is Verdict.UNKNOWN_COMMAND


def test_running_out_of_memory_stops_the_replica_permanently() -> None:
    replica = Replica(Journal)
    apply_next(replica, plain(b"x"))
    with pytest.raises(MachineError, match="slot 1, command 1: MemoryError") as raised:
        apply_next(replica, plain(b"y", b"memory", b"z"))
    assert isinstance(raised.value.__cause__, MemoryError)
    assert replica.applied_below == 1
    for call in (
        lambda: replica.apply(1, NO_OP),
        lambda: replica.query(b"0"),
        replica.snapshot,
        replica.state_digest,
    ):
        with pytest.raises(MachineError, match="slot 1, command 1"):
            call()


def test_an_error_in_a_query_names_the_method() -> None:
    class Careless(TypedStateMachine):
        @query
        def part(self, among: int) -> int:
            return 1 // among

    with pytest.raises(MachineError, match=r"ZeroDivisionError: .*, in query part"):
        Replica(Careless).query(Careless.part.call(0).payload)


def test_an_interrupt_makes_the_replica_unusable() -> None:
    class Interrupted(Journal):
        def apply(self, command: bytes) -> bytes:
            signal.raise_signal(signal.SIGINT)
            return command

    replica = Replica(Interrupted)
    with pytest.raises(KeyboardInterrupt):
        replica.apply(0, plain(b"x"))
    with pytest.raises(MachineError, match="KeyboardInterrupt"):
        replica.apply(0, plain(b"x"))


def test_code_that_is_too_old_for_the_log_stops_with_an_error() -> None:
    replica = Replica(Journal)
    entry = Commands((encode_request(ActivateVersion(2, 5)),))
    for _ in range(2):
        with pytest.raises(OutdatedError, match="version 2, but this node supports only 1"):
            replica.apply(0, entry)
    assert replica.applied_below == 0


def test_nothing_is_applied_while_a_snapshot_is_being_taken() -> None:
    replica = Replica(Journal)
    apply_next(replica, plain(b"x"))
    taking = replica.snapshot()
    for call in (lambda: replica.apply(1, NO_OP), replica.snapshot, replica.state_digest):
        with pytest.raises(MisuseError, match="read all its chunks, or close it"):
            call()
    assert replica.query(b"0").value() == b"x", "reading is possible"
    list(taking)
    replica.apply(1, NO_OP)


def test_a_generator_cannot_declare_a_stable_snapshot() -> None:
    class Late(Journal):
        snapshot_is_stable = True

    with pytest.raises(MisuseError, match="must copy the state before it yields"):
        Replica(Late)


def test_one_snapshot_is_taken_at_a_time() -> None:
    replica = Replica(Inventory)
    taking = replica.snapshot()
    replica.apply(0, NO_OP)
    with pytest.raises(MisuseError, match="read all its chunks, or close it"):
        replica.snapshot()
    taking.close()
    replica.snapshot()


def test_a_closed_snapshot_blocks_nothing_and_never_looks_complete() -> None:
    replica = Replica(Journal)
    apply_next(replica, plain(b"x"))
    taking = replica.snapshot()
    taking.close()
    with pytest.raises(MisuseError, match="was closed"):
        next(taking)
    with pytest.raises(MisuseError, match="is not ready"):
        _ = taking.description
    replica.apply(1, NO_OP)


def test_a_complete_snapshot_keeps_its_description_after_closing() -> None:
    replica = Replica(Journal)
    taking = replica.snapshot()
    assert list(taking) == []
    taking.close()
    assert list(taking) == []
    assert taking.description.size == 0


def test_an_entry_applied_in_parts_has_the_same_outcomes_and_digest() -> None:
    entry = plain(b"x", b"no", b"y")
    whole = Replica(Journal)
    in_parts = Replica(Journal)
    finish = partial(in_parts.apply, 0, entry)
    progress = [in_parts.apply_part(0, entry, lambda: True, finish) for _ in entry.commands]
    assert progress == [False, False, True]
    assert (in_parts.machine.lines, in_parts.applied_below) == (["x", "y"], 0)
    assert finish() == whole.apply(0, entry)
    assert in_parts.digest == whole.digest


@pytest.mark.parametrize("read_state", [Replica.snapshot, Replica.state_digest])
def test_a_partly_applied_entry_is_finished_before_the_whole_state_is_read(
    read_state: Callable[[Replica[Journal]], object],
) -> None:
    entry = plain(b"x", b"y")
    replica = Replica(Journal)
    replica.apply_part(0, entry, lambda: True, partial(replica.apply, 0, entry))
    read_state(replica)
    assert (replica.machine.lines, replica.applied_below) == (["x", "y"], 1)


class Shy(Journal):
    def snapshot(self) -> Iterable[bytes]:
        raise OSError("no")


class ShyLater(Journal):
    def snapshot(self) -> Iterable[bytes]:
        yield b"{}"
        raise OSError("no")


class Leaving(Journal):
    """Would end its node whenever a snapshot is due, and that of each other member."""

    def snapshot(self) -> Iterable[bytes]:
        sys.exit("OSError: no")


class LeavingLater(Journal):
    def snapshot(self) -> Iterable[bytes]:
        yield b"{}"
        sys.exit("OSError: no")


@pytest.mark.parametrize("make", [Shy, ShyLater, Leaving, LeavingLater])
def test_a_machine_that_fails_to_serialize_fails_only_the_snapshot(
    make: type[Journal],
) -> None:
    replica = Replica(make)
    with pytest.raises(MachineError, match=r"snapshot failed: .*OSError: no"):
        list(replica.snapshot())
    apply_next(replica, plain(b"x"))
