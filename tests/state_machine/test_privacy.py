"""What is left of an exception in a node's log."""

from itertools import pairwise

from paxos.state_machine._errors import MachineError, words
from paxos.state_machine._privacy import for_log, without_message


def chained(*errors):
    for error, cause in pairwise(errors):
        error.__cause__ = cause
    return errors[0]


def test_a_long_chain_is_described_at_once():
    """A typo in the `finally` of a recursive function raises such a chain."""
    error = chained(*[NameError("name 'typo' is not defined") for _ in range(100)])
    assert without_message(error) == "NameError: name 'typo' is not defined"


def test_a_message_that_begins_like_another_is_removed_as_a_whole():
    short, long = ValueError("bad"), ValueError("bad password hunter2")
    error = chained(MachineError(f"failed: {words(long)}"), short, long)
    assert for_log(str(error), error) == "failed: ValueError"
