"""Tokens and their files, as `paxos certs` and `paxos tokens` wrote them.

`tokens-1` has throwaway private keys, because a TLS handshake needs that of the node and that of
the token. They protect nothing. Its certificates are valid from 2020 until 2219.

Release 0.5.0 wrote `tokens-1`. Release 0.6.0 wrote `tokens-2`, which adds the issuers.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from paxos.objects import connect
from paxos.runtime import AccessDeniedError
from paxos.runtime._config.tokens import encode_token
from runtime.access_kit import Issued, Secured
from runtime.event_loop import on_real_sockets
from runtime.log_loopback import Ledger, LogLoopback

FIXTURES = Path(__file__).parents[1] / "fixtures"
FROZEN = json.loads((FIXTURES / "tokens-1.json").read_text())
READER = Issued("reader-14ae1d27", FROZEN["tokens"]["reader"])
REVOKED = Issued("admin-508893f6", FROZEN["tokens"]["admin"])

TIMEOUT = 120.0


@pytest.fixture
def secured(log_of_one: LogLoopback) -> Secured:
    """A cluster whose certificates and lists of tokens are those of the fixture."""
    secured = Secured(log_of_one)
    for name, text in FROZEN["files"].items():
        secured.access.authority.with_name(name).write_text(text)
    return secured


def test_a_new_token_keeps_the_format_that_released_clients_read() -> None:
    assert encode_token(b"authorities", b"certificate", b"key") == (
        "paxos_token_k8QLYXV0aG9yaXRpZXPEC2NlcnRpZmljYXRlxANrZXmo8p7V"
    )


@pytest.mark.long
@on_real_sockets
async def test_a_token_keeps_its_id_and_role(secured: Secured) -> None:
    async with secured.closed.serving("A"), secured.client(READER) as client:
        assert await client.ask(Ledger.count.call("tea"), timeout=TIMEOUT) == 0
        with pytest.raises(AccessDeniedError, match=f"{READER.id} has the reader role"):
            await client.call(Ledger.add.call("tea"), timeout=TIMEOUT)


@pytest.mark.long
@on_real_sockets
async def test_a_revoked_token_stays_revoked(secured: Secured) -> None:
    async with secured.closed.serving("A"), secured.client(REVOKED) as client:
        with pytest.raises(AccessDeniedError, match=f"{REVOKED.id} was revoked"):
            await client.ask(Ledger.count.call("tea"), timeout=TIMEOUT)


@pytest.mark.long
@on_real_sockets
async def test_a_mirror_does_not_wait_with_a_revoked_token(secured: Secured) -> None:
    async with secured.closed.serving("A"), connect(secured.settings(REVOKED)) as cluster:
        with pytest.raises(AccessDeniedError, match="was revoked"):
            await cluster.dict[str, bool]("flags").mirror(wait=2)


@pytest.mark.long
def test_the_record_of_issued_tokens_is_still_readable(secured: Secured) -> None:
    tokens = secured.run("tokens")["tokens"]
    assert [token.pop("state") for token in tokens] == ["active", "revoked"]
    assert tokens == [
        {"id": READER.id, "role": "reader", "created": "2026-12-26", "revoked": False},
        {"id": REVOKED.id, "role": "admin", "created": "2026-12-26", "revoked": True},
    ]


@pytest.mark.long
def test_the_record_of_issuers_still_identifies_tokens_of_replaced_cas(secured: Secured) -> None:
    written = json.loads((FIXTURES / "tokens-2.json").read_text())
    for name, text in written["files"].items():
        secured.access.authority.with_name(name).write_text(text)
    assert {token["id"]: token["state"] for token in secured.run("tokens")["tokens"]} == {
        "unrecorded-f3daa248": "invalid",
        "old-signer-c4f9177a": "invalid",
        "old-ca-44008259": "outdated",
        "current-077ea361": "active",
    }
