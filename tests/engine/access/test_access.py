"""When a node accepts tokens, and how access control appears on the wire."""

from itertools import product

import pytest

from paxos._engine.access.policy import STARTUP_PERIOD, AccessPolicy, requirement_of
from paxos._wire import rpc
from paxos._wire.grants import Grant, Role
from paxos.state_machine._types.versions import (
    ADDED,
    BOOTSTRAP,
    MAX_BESIDE_OBJECTS,
    WITH_OBJECTS,
    added_as,
    version_of,
)

WEB = Grant("web-00000000", Role.ADMIN)
STARTING = "it waits up to 2 seconds for B"
LACKING = "run B with [access] in cluster.toml"


@pytest.mark.parametrize(
    ("connections", "at_start", "later"),
    [
        # Whether B enforced roles on each of its connections, and why A then accepts no tokens.
        ([], STARTING, ""),
        ([True], "", ""),
        ([False], LACKING, LACKING),
        ([False, True], "", ""),
        ([True, False], LACKING, LACKING),
    ],
)
def test_a_node_waits_for_members_that_might_not_enforce_roles(
    connections: list[bool], at_start: str, later: str
) -> None:
    policy = AccessPolicy("A", now=0.0)
    policy.peer_connected("a non-member", enforces_roles=False)
    for enforces in connections:
        policy.peer_connected("B", enforces_roles=enforces)
    assert policy.why_no_tokens("AB", 0.0).rpartition(": ")[2] == at_start
    assert policy.why_no_tokens("AB", STARTUP_PERIOD).rpartition(": ")[2] == later


def test_a_reader_activates_only_versions_that_leave_the_state_machine_alone() -> None:
    def role_for(version: int) -> Role:
        return requirement_of(rpc.AskToActivate(1, version))[0]

    added = added_as("Ledger", 1)
    for objects in range(1, ADDED // MAX_BESIDE_OBJECTS):
        assert role_for(version_of(objects, 1)) is Role.READER
        assert role_for(version_of(objects, 2)) is Role.ADMIN
        assert role_for(version_of(objects, 1) + added) is Role.ADMIN
    assert role_for(1) is Role.WRITER
    for version in (0, 2, WITH_OBJECTS + 1, WITH_OBJECTS + ADDED + 1, BOOTSTRAP, BOOTSTRAP + 1):
        assert role_for(version) is Role.ADMIN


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


@pytest.mark.parametrize(
    ("call", "action", "allowed"),
    [
        (rpc.Ask(1, b"", False), "reading", "reader writer admin"),
        (rpc.AskLogStatus(1), "reading", "reader writer admin"),
        (rpc.Poll(1, b"", b""), "reading", "reader writer admin"),
        (rpc.AskAppliedBelow(1), "reading", "reader writer admin"),
        (rpc.Identify(1), "reading", "reader writer admin"),
        (rpc.AskForMetrics(1), "reading", "reader writer admin"),
        (rpc.AskForFindings(1), "reading", "reader writer admin"),
        (rpc.AskForTrust(1, 0), "reading", "reader writer admin"),
        (rpc.AskToCompare(1), "comparing the states", "writer admin"),
        (rpc.Submit(1, b""), "writing", "writer admin"),
        (rpc.Submit(1, b"", 1.0, False), "writing", "writer admin"),
        (rpc.AskForMembers(1, ()), "changing the members", "admin"),
        (rpc.AskForMembers(1, (), force=True), "changing the members", "admin"),
        (rpc.AskForTransfer(1, "A"), "transferring the leadership", "admin"),
        (rpc.AskForSnapshot(1, 1, 0, 0), "taking a backup", "admin"),
        (rpc.AskToActivate(1, 2), "activating this version", "admin"),
    ],
)
def test_each_request_is_denied_to_the_roles_below_the_one_that_it_needs(
    call: rpc.LogCall, action: str, allowed: str
) -> None:
    policy = AccessPolicy("A", now=0.0)
    roles = allowed.split()
    for role in Role:
        denial = f"{action} needs the {roles[0]} role, but the token t has the {role.value} role"
        expected = "" if role.value in roles else denial
        assert policy.why_denied(Grant("t", role), call) == expected


def test_each_token_is_revoked_once() -> None:
    policy = AccessPolicy("A", now=0.0)
    assert (policy.revoked_count, policy.revoked_digest) == (0, "0" * 16)
    assert policy.revoke(["a", "b"]) == {"a", "b"}
    assert policy.revoke(["b", "c"]) == {"c"}
    assert policy.revoked_count == 3
    assert policy.why_revoked(WEB) == ""


def test_the_digest_of_revoked_tokens_is_the_same_in_every_release() -> None:
    policy = AccessPolicy("A", now=0.0)
    policy.revoke([WEB.token_id])
    assert policy.revoked_digest == "480d6735ee8a7348"
