"""A failed command returns an error to its caller, and affects nothing else."""

from __future__ import annotations

import errno
from asyncio import CancelledError
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from sys import getrecursionlimit

import pytest
from msgspec import Struct

from paxos.state_machine import CommandError, MachineError, TypedStateMachine, command
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS, Outcome, Verdict
from paxos.state_machine._errors import causes_of, shown, with_deeper_stack
from paxos.state_machine._replica.executor import MAX_MISTAKES
from paxos.state_machine._replica.replica import Replica
from state_machine.machines import Journal, apply_next, asking, opening, plain, restarted


class Failing(Journal):
    """Fails with what its class says."""

    error: Callable[[], BaseException] = KeyError

    def apply(self, command: bytes) -> bytes:
        if command == b"fail":
            raise self.error()
        return super().apply(command)


def failing_with(error: Callable[[], BaseException]) -> Replica[Journal]:
    return Replica(type("Machine", (Failing,), {"error": staticmethod(error)}))


def test_the_caller_gets_the_name_of_the_exception() -> None:
    (outcome,) = Replica(Journal).apply(0, plain(b"bug"))
    assert outcome.verdict is Verdict.REJECTED, "older clients know no other"
    with pytest.raises(CommandError, match=r"^the state machine failed with KeyError$"):
        outcome.value()


def test_other_commands_in_the_batch_are_still_applied() -> None:
    replica = Replica(Journal)
    outcomes = apply_next(replica, plain(b"x", b"bug", b"y"))
    assert [outcome.verdict for outcome in outcomes] == [
        Verdict.ANSWERED,
        Verdict.REJECTED,
        Verdict.ANSWERED,
    ]
    apply_next(replica, plain(b"z"))


class Talkative(Exception):  # noqa: N818 - a program names its exceptions as it likes
    def __str__(self) -> str:
        return f"{id(self)} on this node"


class Speechless(Exception):  # noqa: N818 - it has a mistake of its own
    def __str__(self) -> str:
        return str(self.args[3])


def test_an_unprintable_exception_is_reported_by_its_name() -> None:
    replica = failing_with(Speechless)
    (outcome,) = apply_next(replica, plain(b"fail"))
    assert outcome.answer == b"the state machine failed with Speechless"
    assert "command 0: Speechless (" in str(replica.mistakes[0])


class OutOfStockError(CommandError):
    """A program's own refusal, with a mistake in its text."""

    def __str__(self) -> str:
        return f"{self.item} is out of stock"  # type: ignore[attr-defined]  # that is the mistake


class EndlessTextError(CommandError):
    def __str__(self) -> str:
        return "no" * 1_000_000


def test_an_unprintable_rejection_does_not_stop_a_node() -> None:
    (outcome,) = apply_next(failing_with(OutOfStockError), plain(b"fail"))
    assert outcome.answer == b"OutOfStockError"


def test_an_overlong_rejection_message_is_truncated() -> None:
    (outcome,) = apply_next(failing_with(EndlessTextError), plain(b"fail"))
    assert len(outcome.answer) == DEFAULT_LIMITS.answer_bytes


class Deep(TypedStateMachine):
    rows: list[int]

    @command
    def go(self, depth: int) -> int:
        self.rows.append(depth)
        return self.go(depth - 1) if depth else 0


def test_an_infinitely_recursive_command_fails_without_affecting_others() -> None:
    replica = Replica(Deep)
    (outcome,) = apply_next(replica, plain(Deep.go.call(-1).payload))
    assert outcome.answer == b"the state machine failed with EndlessRecursionError"
    assert replica.machine.rows == []


def test_a_deep_recursion_is_retried_with_the_same_limit_on_all_nodes() -> None:
    """Python allows a certain depth in total, and each caller has used up another part of it."""
    depth = getrecursionlimit()  # too deep for the first attempt
    replica = Replica(Deep)
    (outcome,) = apply_next(replica, plain(Deep.go.call(depth).payload))
    assert outcome.verdict is Verdict.ANSWERED
    assert len(replica.machine.rows) == depth + 1


def test_a_retry_gets_the_same_stack_depth_whoever_calls_it() -> None:
    def available_depth() -> int:
        try:
            return available_depth() + 1
        except RecursionError:
            return 0

    def retry_below(frames: int) -> int:
        return retry_below(frames - 1) if frames else with_deeper_stack(available_depth)

    limit = getrecursionlimit()
    assert retry_below(0) == retry_below(100) == pytest.approx(2 * limit, rel=0.05)
    assert getrecursionlimit() == limit


class Person(Struct):
    age: int = 0


class Removing(TypedStateMachine):
    numbers: dict[int, int]

    @command
    def go(self, number: int) -> int:
        self.numbers[number] = 1
        del self.numbers[number - 1]
        return self.go(number + 1)


class Ageing(TypedStateMachine):
    person: Person = Person()

    @command
    def go(self, number: int) -> int:
        self.person.age += 1
        return self.go(number)


@pytest.mark.parametrize("machine", [Removing, Ageing])
def test_an_infinitely_recursive_command_leaves_the_state_unchanged(
    machine: type[Removing | Ageing],
) -> None:
    """Otherwise copies of the state would differ: each node has another depth."""
    replica = Replica(machine)
    before = replica.state_digest()
    (outcome,) = apply_next(replica, plain(machine.go.call(0).payload))
    assert outcome.verdict is Verdict.REJECTED
    assert replica.state_digest() == before


def test_error_messages_that_differ_between_nodes_do_not_affect_digests() -> None:
    one, other = failing_with(Talkative), failing_with(Talkative)
    for replica in (one, other):
        (opened,) = apply_next(replica, opening(1))
        assert opened.session is not None
        apply_next(replica, asking(opened.session, 0, b"fail"))
    assert (one.digest, one.state_digest()) == (other.digest, other.state_digest())


def test_a_retry_gets_the_same_error_even_after_a_restore() -> None:
    replica = Replica(Journal)
    (opened,) = apply_next(replica, opening(1))
    assert opened.session is not None
    bug = asking(opened.session, 0, b"bug")
    (first,) = apply_next(replica, bug)
    (again,) = apply_next(restarted(replica), bug)
    assert again == Outcome(
        first.session, first.sequence, first.verdict, first.answer, repeated=True
    )


def test_an_unencodable_result_counts_as_a_bug() -> None:
    class Careless(Journal):
        def apply(self, command: bytes) -> bytes:
            return bytearray(b"x")  # type: ignore[return-value]  # that is the point

    class Growing(TypedStateMachine):
        @command
        def square(self, number: int) -> int:
            return number * number

    for replica, payload in (
        (Replica(Careless), b"x"),
        (Replica(Growing), Growing.square.call(1 << 40).payload),
    ):
        (outcome,) = apply_next(replica, plain(payload))
        with pytest.raises(CommandError, match=r"failed with (TypeError|OverflowError)"):
            outcome.value()


def test_a_result_that_is_not_bytes_is_reported_with_its_type() -> None:
    class Careless(Journal):
        def apply(self, command: bytes) -> bytes:
            return "x"  # type: ignore[return-value]  # that is the point

    replica = Replica(Careless)
    apply_next(replica, plain(b"x"))
    (mistake,) = replica.mistakes
    assert str(mistake).endswith("TypeError: a machine must return bytes, not str: encode it")


def test_every_cause_of_an_error_is_found_once() -> None:
    error, cause, context, member = ValueError(), KeyError(), OSError(), MemoryError()
    group = ExceptionGroup("one", [member])
    error.__cause__ = cause
    error.__context__ = context
    cause.__cause__ = group
    member.__context__ = error  # a cycle
    found = causes_of(error)
    assert len(found) == 5
    assert set(found) == {error, cause, context, group, member}


def chained() -> Exception:
    try:
        try:
            raise MemoryError
        except MemoryError:
            raise ValueError("too large")  # noqa: B904 - whoever forgets `from` has a context
    except ValueError as error:
        return error


@pytest.mark.parametrize(
    "error",
    [
        MemoryError,
        lambda: OSError(errno.EMFILE, "too many open files"),
        lambda: ExceptionGroup("two", [KeyError(), MemoryError()]),
        chained,
    ],
)
def test_a_local_resource_shortage_stops_the_node(
    error: Callable[[], BaseException],
) -> None:
    replica = failing_with(error)
    with pytest.raises(MachineError):
        apply_next(replica, plain(b"fail"))
    with pytest.raises(MachineError, match="may be specific to this node"):
        apply_next(replica, plain(b"x"))


@pytest.mark.parametrize("error", [MemoryError, OSError(errno.ENFILE, "too many open files")])
def test_a_transient_resource_shortage_does_not_affect_the_result(error: BaseException) -> None:
    errors = [error]

    class Short(Journal):
        def apply(self, command: bytes) -> bytes:
            answer = super().apply(command)
            if errors:
                raise errors.pop()
            return answer

    replica = Replica(Short)
    (outcome,) = apply_next(replica, plain(b"x"))
    assert outcome.answer == b"1 x"
    assert replica.machine.lines == ["x"]


class Panic(BaseException):
    """The panics of libraries in Rust are no `Exception`, either."""


@pytest.mark.parametrize(
    "error",
    [
        *(FileNotFoundError, TimeoutError, AssertionError, StopIteration, GeneratorExit, Panic),
        *(ModuleNotFoundError, SystemExit, KeyboardInterrupt, CancelledError),
    ],
)
def test_an_exception_that_the_command_raises_becomes_its_result(
    error: type[BaseException],
) -> None:
    """Otherwise the request of one client would end all nodes, and again at each start."""
    replica = failing_with(error)
    (outcome,) = apply_next(replica, plain(b"fail"))
    with pytest.raises(CommandError, match=error.__name__):
        outcome.value()
    assert apply_next(replica, plain(b"x"))[0].answer == b"1 x"


@pytest.mark.parametrize("handled", [KeyboardInterrupt, MemoryError])
def test_an_exception_already_being_handled_is_ignored(handled: type[BaseException]) -> None:
    """A node that is being cancelled still applies what was chosen."""
    replica = Replica(Journal)
    try:
        raise handled
    except handled:
        (outcome,) = apply_next(replica, plain(b"bug"))
    assert outcome.verdict is Verdict.REJECTED


def test_a_replica_reports_each_distinct_error_once() -> None:
    replica = Replica(Journal)
    for _ in range(3):
        apply_next(replica, plain(b"x", b"bug"))
    (mistake,) = replica.mistakes
    assert "slot 0, command 1: KeyError: 'a mistake' (" in str(mistake)
    assert "machines.py, line " in str(mistake)
    assert replica.mistakes.maxlen == MAX_MISTAKES


def test_errors_on_one_line_are_distinct_if_their_types_or_commands_differ() -> None:
    class Lookup(TypedStateMachine):
        @command
        def find(self, in_dict: bool) -> None:
            ({} if in_dict else [])[0]

        @command
        def search(self) -> None:
            self.find(in_dict=True)

    replica = Replica(Lookup)
    for call in (
        Lookup.find.call(in_dict=True),
        Lookup.find.call(in_dict=False),
        Lookup.search.call(),
    ):
        apply_next(replica, plain(call.payload, call.payload))
    assert len(replica.mistakes) == 3


def test_a_command_that_fails_with_an_ordinary_exception_runs_once() -> None:
    attempts: list[KeyError] = []

    def error() -> KeyError:
        attempts.append(KeyError())
        return attempts[-1]

    apply_next(failing_with(error), plain(b"fail"))
    assert len(attempts) == 1


def test_an_exit_in_a_command_becomes_its_result_on_any_thread() -> None:
    with ThreadPoolExecutor(1) as pool:
        (outcome,) = pool.submit(apply_next, failing_with(SystemExit), plain(b"fail")).result()
    assert outcome.answer == b"the state machine failed with SystemExit"


def test_a_value_in_an_error_message_is_short_and_needs_no_repr() -> None:
    class BrokenRepr:
        def __repr__(self) -> str:
            raise NotImplementedError

    assert shown(BrokenRepr()) == "a BrokenRepr"
    assert len(shown("x" * 1000)) == 200
