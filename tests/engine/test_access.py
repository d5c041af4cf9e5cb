"""When a node accepts tokens, and how access control appears on the wire."""

from itertools import product

import pytest

from paxos.engine import rpc
from paxos.engine.access import ENFORCES_ROLES, STARTUP_PERIOD, AccessPolicy, Grant, Role
from paxos.runtime._net import log_protocol as wire
from paxos.runtime.protocol import FRAME

WEB = Grant("web-00000000", Role.ADMIN)


@pytest.mark.parametrize(
    ("connections", "at_start", "later"),
    [
        # Whether B enforced roles on each of its connections, and whether A then waits for it.
        ([], ["B"], []),
        ([True], [], []),
        ([False], ["B"], ["B"]),
        ([False, True], [], []),
        ([True, False], ["B"], ["B"]),
    ],
)
def test_a_node_waits_for_members_that_may_enforce_no_roles(
    connections: list[bool], at_start: list[str], later: list[str]
) -> None:
    policy = AccessPolicy("A", now=0.0)
    policy.peer_connected("a non-member")
    for enforces in connections:
        policy.peer_connected("B")
        if enforces:
            policy.peer_enforces_roles("B")
    assert policy.waits_for("AB", 0.0) == at_start
    assert policy.waits_for("AB", STARTUP_PERIOD) == later


def test_a_revoked_token_may_not_even_read() -> None:
    policy = AccessPolicy("A", now=0.0)
    assert policy.why_denied(WEB, rpc.AskLogStatus(1)) == ""
    policy.revoke([WEB.token_id])
    assert "was revoked" in policy.why_denied(WEB, rpc.AskLogStatus(1))


def test_the_digest_depends_only_on_which_tokens_are_revoked() -> None:
    digests: dict[frozenset[str], set[str]] = {}
    for history in product("abc", repeat=3):
        policy = AccessPolicy("A", now=0.0)
        for token_id in history:
            policy.revoke([token_id])
        digests.setdefault(frozenset(history), set()).add(policy.revoked_digest)
    assert all(len(found) == 1 for found in digests.values())
    assert len(set().union(*digests.values())) == len(digests)


def test_the_frames_keep_their_format() -> None:
    relay = wire.encode(wire.LogRelayHandshake("shop", WEB))
    assert relay[FRAME.size :] == b"\x93\xa9log relay\xa4shop\x92\xacweb-00000000\xa5admin"
    assert wire.encode(rpc.Denied(1, "no"))[FRAME.size :] == b"\x93\xa6denied\x01\xa2no"
    assert wire.part_body(ENFORCES_ROLES) == b"\x01\x94\xa5offer\x00\x00\xc4\x05roles"
