"""A pause of the process during a command is reported, and changes no outcome."""

from itertools import count

import pytest

from paxos.log.entries import Commands
from paxos.state_machine._calls.sessions import (
    ActivateVersion,
    ClientRequest,
    CloseSession,
    OpenSession,
    SessionID,
    encode_request,
)
from paxos.state_machine._classes.key_values import KeyValues
from paxos.state_machine._replica.executor import SLOW, SlowCommandError
from paxos.state_machine._replica.replica import Replica
from state_machine.machines import Journal, plain

COMMANDS = {
    "call": encode_request(ClientRequest(None, 0, 0, KeyValues.put.call("k", "v").payload)),
    "unknown call": encode_request(ClientRequest(None, 0, 0, b"\xff")),
    "open": encode_request(OpenSession(1)),
    "close": encode_request(CloseSession(SessionID(0, 0))),
    "activate": encode_request(ActivateVersion(1, 1)),
    "malformed": b"not a request",
}


@pytest.mark.parametrize("kind", COMMANDS)
def test_a_pause_during_a_command_is_only_reported(kind):
    entry = Commands((COMMANDS[kind],))
    paused = Replica(KeyValues, clock=count().__next__)
    assert paused.apply(0, entry) == Replica(KeyValues).apply(0, entry)
    assert [type(error) for error in paused.mistakes] == [SlowCommandError]


def test_each_slow_command_without_a_name_is_reported_by_its_size():
    replica = Replica(Journal, clock=count().__next__)
    replica.apply(0, plain(b"x" * 100, b"y", b"y"))
    first, second = map(str, replica.mistakes)
    assert "command 0: a call of 100 bytes took 1.0 s" in first
    assert "command 1: a call of 1 bytes took 1.0 s" in second


@pytest.mark.parametrize(("seconds", "reports"), [(SLOW / 2, 0), (SLOW, 1)])
def test_commands_and_queries_have_the_same_slowness_threshold(seconds, reports):
    replica = Replica(Journal, clock=iter([0.0, seconds, 0.0, seconds]).__next__)
    replica.apply(0, plain(b"x"))
    assert len(replica.mistakes) == reports
    replica.query(b"0")
    assert len(replica.mistakes) == 2 * reports


def test_a_slow_activation_is_listed_by_its_name() -> None:
    replica = Replica(KeyValues, clock=count().__next__)
    replica.apply(0, Commands((encode_request(ActivateVersion(1, 7)),)))
    (mistake,) = replica.mistakes
    assert "command 0: activate took 1.0 s" in str(mistake)
