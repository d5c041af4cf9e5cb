"""A pause of the process during a command is reported, and changes no outcome."""

from itertools import count

import pytest

from paxos.log.entries import Commands
from paxos.state_machine.key_values import KeyValues
from paxos.state_machine.replica import Replica, SlowCommandError
from paxos.state_machine.sessions import (
    ActivateVersion,
    ClientRequest,
    CloseSession,
    OpenSession,
    SessionID,
    encode_request,
)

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
