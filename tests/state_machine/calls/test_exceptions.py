"""An exception of a command that ran on the leader is a `CommandError` and has its own class."""

import asyncio
import concurrent.futures
import json
import pickle  # noqa: TID251 - process pools use it
from dataclasses import dataclass
from pathlib import Path

import pydantic
import pytest

from paxos.errors import FaultError, MisuseError
from paxos.objects import LockLostError
from paxos.state_machine import (
    CommandError,
    SessionExpiredError,
    TypedStateMachine,
    UnknownCommandError,
    command,
    query,
)
from paxos.state_machine._calls.error_details import MAX_DETAILS_BYTES
from paxos.state_machine._calls.error_outcomes import outcome_of_error
from paxos.state_machine._calls.sessions import DetailedOutcome, Verdict
from paxos.testing import LocalCluster


class OutOfStockError(ValueError):
    def __init__(self, item, left):
        super().__init__(f"only {left} of {item} left")
        self.left = left
        self.sizes = {"S", "M"}


@dataclass
class OverdrawnError(Exception):
    cents: int
    account: object

    def __str__(self):
        return f"{self.account} lacks {self.cents}"


class RejectedError(CommandError):
    pass


def raised(description):
    verdict, message, details = description
    assert len(details) <= MAX_DETAILS_BYTES
    with pytest.raises(CommandError) as caught:
        DetailedOutcome(None, 0, verdict, message, details=details).value()
    return caught.value


def received(error):
    return raised(outcome_of_error(error))


ERRORS = [
    (KeyError("tea"), ["args"]),
    (KeyError((1, 2)), ["args"]),
    (AssertionError(), ["args"]),
    (ValueError("a: b"), ["args"]),
    (ZeroDivisionError("division by zero"), ["args"]),
    (FileNotFoundError(2, "No such file", "a.txt"), ["args", "errno", "filename"]),
    (UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid"), ["args", "start", "object"]),
    (json.JSONDecodeError("bad", "x" * 5000, 3), ["args", "pos"]),
    (OutOfStockError("tea", 2), ["args", "left", "sizes"]),
    (OverdrawnError(5, object()), ["cents"]),
    (MisuseError("one list is in two places"), ["args"]),
    (RejectedError("no"), ["args"]),
    (UnknownCommandError("no"), ["args"]),
]


def pickled(error):
    return pickle.loads(pickle.dumps(error))  # noqa: S301 - our own data


@pytest.mark.parametrize("copy", [lambda error: error, pickled])
@pytest.mark.parametrize(("error", "attributes"), ERRORS, ids=repr)
def test_the_caller_gets_the_class_the_message_and_the_attributes(error, attributes, copy):
    got = copy(received(error))
    assert isinstance(got, type(error))
    assert isinstance(got, CommandError)
    assert str(got) == str(error)
    assert type(error).__name__ in repr(got)
    assert [getattr(got, name) for name in attributes] == [
        getattr(error, name) for name in attributes
    ]


@pytest.mark.parametrize(
    "cls",
    [
        TimeoutError,
        ConnectionResetError,
        FaultError,
        StopIteration,
        StopAsyncIteration,
        GeneratorExit,
        SystemExit,
        KeyboardInterrupt,
        asyncio.CancelledError,
        asyncio.QueueEmpty,
        concurrent.futures.CancelledError,
        SessionExpiredError,
        LockLostError,
        Exception,
    ],
)
def test_an_error_that_a_caller_would_misread_is_a_plain_command_error(cls):
    error = cls.__new__(cls)
    error.args = ("why",)
    assert received(error) == CommandError(f"{cls.__name__}: why")


def test_a_caller_without_the_class_gets_its_closest_base():
    verdict, message, details = outcome_of_error(OutOfStockError("tea", 2))
    got = raised((verdict, message, details.replace(b"OutOfStock", b"NewInStock")))
    assert isinstance(got, ValueError)
    assert not isinstance(got, OutOfStockError)
    assert str(got) == "OutOfStockError: only 2 of tea left"


def test_a_class_that_cannot_be_derived_from_gives_its_base():
    with pytest.raises(pydantic.ValidationError) as caught:
        pydantic.TypeAdapter(int).validate_python("x")
    got = received(caught.value)
    assert isinstance(got, ValueError)
    assert "valid integer" in str(got)


@pytest.mark.parametrize("text", ["x" * 100_000, "\ud800"], ids=["long", "surrogate"])
def test_any_message_keeps_the_class(text):
    assert isinstance(received(ValueError(text)), ValueError)


def test_an_error_can_be_received_twice():
    assert type(received(OutOfStockError("a", 1))) is type(received(OutOfStockError("b", 2)))


def test_stored_details_keep_their_meaning():
    fixture = Path(__file__).parents[1] / "fixtures" / "exception-details-0.12.0.hex"
    got = raised((Verdict.REJECTED, b"FileNotFoundError: gone", bytes.fromhex(fixture.read_text())))
    assert isinstance(got, FileNotFoundError)
    assert (str(got), got.args, got.filename) == ("gone", (2, "No such file"), "a.txt")


class Failing(TypedStateMachine):
    count: int = 0

    @command
    def fail(self, index: int) -> None:
        self.count += 1
        raise RAISED[index]

    @query
    def get(self) -> int:
        return self.count


RAISED = [
    OutOfStockError("tea", 2),
    KeyError("tea"),
    RuntimeError("why"),
    MisuseError("why"),
    PermissionError("why"),
    TimeoutError("why"),
    StopIteration("why"),
    asyncio.CancelledError("why"),
]


def test_a_client_raises_each_error_once_and_the_command_is_undone():
    with LocalCluster(Failing) as cluster:
        for index, error in enumerate(RAISED):
            with pytest.raises(CommandError) as caught:
                cluster.call(Failing.fail.call(index))
            expected = received(error)
            assert (type(caught.value), str(caught.value)) == (type(expected), str(expected))
        assert cluster.ask(Failing.get.call()) == 0
