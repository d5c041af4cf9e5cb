"""A node remembers the revoked tokens that it has seen."""

import shutil
from pathlib import Path

import pytest

from paxos.runtime import AccessDeniedError
from paxos.runtime._data_dir.revocations import REVOCATIONS_FILE, Revocations
from runtime.access_kit import Secured, accepts_tokens, has_revoked
from runtime.event_loop import on_real_sockets, until
from support.ledger import Ledger

FIXTURE = Path(__file__).parents[1] / "fixtures/revocations-1"


@pytest.mark.parametrize("is_running", [False, True])
@on_real_sockets
async def test_an_older_list_does_not_bring_a_token_back(log_of_one, is_running):
    secured = Secured(log_of_one)
    token = secured.token("writer")
    older = secured.access.revoked.read_bytes()
    if not is_running:
        secured.revoke(token)
    async with secured.closed.serving("A") as servers:
        if is_running:
            secured.revoke(token)
        await until(lambda: has_revoked(servers["A"], 1))
    secured.access.revoked.write_bytes(older)
    async with secured.closed.serving("A") as servers, secured.client(token) as client:
        await until(lambda: accepts_tokens(servers["A"]))
        with pytest.raises(AccessDeniedError, match="was revoked"):
            await client.call(Ledger.add.call("tea"), timeout=10)


def test_the_stored_file_is_still_read(tmp_path):
    shutil.copy(FIXTURE, tmp_path / REVOCATIONS_FILE)
    assert set(Revocations(tmp_path).token_ids) == {"web-1f2e3d4c", "worker-00000001"}


@pytest.mark.parametrize("torn", [b"\nweb-1f", b"\n\0\0\0", b"\n\xff"])
def test_a_torn_line_hides_no_other(tmp_path, torn):
    (tmp_path / REVOCATIONS_FILE).write_bytes(FIXTURE.read_bytes() + torn)
    Revocations(tmp_path).save(["late-00000002"])
    assert {"web-1f2e3d4c", "late-00000002"} <= set(Revocations(tmp_path).token_ids)


def test_a_deleted_file_is_written_again(tmp_path):
    revocations = Revocations(tmp_path)
    revocations.save(["web-1f2e3d4c"])
    (tmp_path / REVOCATIONS_FILE).unlink()
    revocations.save(["web-1f2e3d4c"])
    assert set(Revocations(tmp_path).token_ids) == {"web-1f2e3d4c"}
