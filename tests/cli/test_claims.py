"""What each command claims by succeeding, and a test in which that claim is false.

The claims of these commands are tested beside their other behavior:

- `decide` (test_cli.py): a quorum has chosen the value, and `yours` says whether it is this one.
- `lock` (test_locks.py): the command has run and succeeded, and held the lock until its end.
- `init` (test_cli.py, test_bootstrap.py): the directory is new, and is for a node of the cluster.
"""

import asyncio
import json
import shutil
import sys
from dataclasses import replace

import pytest

from cli.test_tokens import PATIENT, URL, secured
from paxos._wire.reports import IDS_PER_PAGE, TrustStatus
from paxos.cli import main
from paxos.cli._status import watch as status_watch
from paxos.cli._status.replies import Details, problems_in_details
from paxos.runtime import NodeInfo, create_backup_from_dir, find_cluster, write_cluster_file
from runtime.access_kit import paxos
from runtime.event_loop import until, with_threads
from runtime.log_loopback import Ledger, log_loopback

__all__ = ["secured"]


@pytest.fixture
def admin(secured, tmp_path, monkeypatch):
    """The certificates on an administrator's machine, which is the working directory."""
    shutil.copytree(tmp_path / "certificates", tmp_path / "admin/certificates")
    text = secured.file.read_text().replace(f"{tmp_path}/", "")
    (tmp_path / "admin/cluster.toml").write_text(text)
    monkeypatch.chdir(tmp_path / "admin")
    monkeypatch.delenv("PAXOS_CLUSTER", raising=False)
    monkeypatch.setattr(status_watch, "TIMEOUT", PATIENT)
    return tmp_path / "admin/certificates"


def renew(directory, *names):
    for name in names:
        (directory / name).unlink()
    return paxos("certs")


async def complaints():
    """Return the error of `paxos status`, after checking that `--watch` agrees."""
    error = (await asyncio.to_thread(paxos, "status")).get("error", "")
    sample = await status_watch._sample(find_cluster(), ["A"], all_members=True)
    assert "; ".join(status_watch.compare(sample, None).problems) == error
    return error


# `paxos status`. Its claims about members, leaders and replicas are in test_status.py.

MANY = [f"web-{number:08x}" for number in range(IDS_PER_PAGE + 1)]


@pytest.mark.long
@pytest.mark.parametrize(
    ("on_node", "here", "complaint"),
    [
        ([], ["new-00000000"], "A has not revoked new-00000000"),
        (MANY[:1], ["new-00000000"], "A has not revoked new-00000000"),
        (MANY, ["new-00000000"], "A has not revoked new-00000000"),
        ([], ["new-0000000"], "is not a token ID"),
        (MANY, MANY[-1:], ""),
    ],
)
@with_threads
async def test_status_claims_that_the_tokens_revoked_here_are_refused(
    secured, admin, on_node, here, complaint
):
    secured.access.revoked.write_text("\n".join(on_node))
    (admin / "revoked-tokens.txt").write_text("\n".join(here))
    async with secured.closed.serving("A"):
        error = await complaints()
    assert complaint in error if complaint else not error


@pytest.mark.long
@pytest.mark.usefixtures("admin")
@pytest.mark.parametrize(
    ("text", "complaint"), [("", "has lost web-00000000"), ("?", "cannot read its list")]
)
@with_threads
async def test_status_claims_that_revocations_survive_a_restart(secured, text, complaint):
    secured.access.revoked.write_text(MANY[0])
    async with secured.closed.serving("A") as servers:
        access = servers["A"]._access
        secured.access.revoked.write_text(text)
        await until(lambda: access._unlisted)
        assert complaint in await complaints()
        secured.access.revoked.write_text(MANY[0])
        await until(lambda: not access._unlisted)
        assert not await complaints()


@with_threads
async def test_status_claims_that_no_token_of_a_replaced_ca_works(secured, admin):
    async with secured.closed.serving("A") as servers:
        async with secured.client(secured.token("writer")) as client:
            await client.call(Ledger.add.call("tea"), timeout=PATIENT)
            renew(admin, "token-authority.pem", "token-authority.key")
            assert "the CAs for tokens differ" in await complaints()
            shutil.copy(admin / "token-authority.pem", secured.access.authority)
            assert "A still serves connections" in await complaints()
        await until(lambda: not servers["A"]._access._holders)
        assert not await complaints()


@pytest.mark.long
@with_threads
async def test_status_claims_that_nodes_trust_the_cas_of_the_host_that_signs(secured, admin):
    bundle = admin / "authority.pem"
    old = bundle.read_text()
    renew(admin, "authority.pem")
    bundle.write_text(old + bundle.read_text())
    async with secured.tls_only.serving("A"):
        assert "the CAs for certificates differ" in await complaints()
        (admin / "authority.key").unlink()  # a mere client may trust more
        assert not await complaints()


@pytest.mark.parametrize(
    ("changes", "complaint"),
    [
        ({"info": NodeInfo("2")}, "the cluster IDs differ"),
        ({"trust": TrustStatus(frozenset("ab"), frozenset("t"))}, "(A: a, B: a and b)"),
        ({"trust": TrustStatus(frozenset("a"), frozenset("u"))}, "the CAs for tokens differ"),
        ({"has_answered": False}, "B stopped answering"),
    ],
)
def test_status_claims_that_all_nodes_were_compared_and_agree(changes, complaint):
    first = Details(NodeInfo("1"), True, TrustStatus(frozenset("a"), frozenset("t")))
    details = {"A": first, "B": replace(first, **changes)}
    (problem,) = problems_in_details(find_cluster(URL), "AB", details)
    assert complaint in problem


# `paxos tokens` and `paxos certs`.


@pytest.mark.parametrize(
    ("deleted", "state"),
    [
        ("token-authority.pem token-authority.key", "invalid"),
        ("token-authority.pem", "active"),
        ("authority.pem authority.key A.pem client.pem", "outdated"),
        ("token-authority.issuers", "active"),  # as in 0.5.0
        ("token-authority.issuers token-authority.pem token-authority.key", "invalid"),
    ],
)
def test_the_list_claims_that_an_active_token_works(admin, deleted, state):
    paxos("tokens", "create", "old", "--role=reader")
    assert renew(admin, *deleted.split())["ok"]
    paxos("tokens", "create", "new", "--role=reader")
    assert [token["state"] for token in paxos("tokens")["tokens"]] == [state, "active"]


@pytest.mark.usefixtures("admin")
def test_create_claims_that_the_token_was_shown(monkeypatch):
    monkeypatch.setattr(sys, "stdout", None)
    assert main(["tokens", "create", "web", "--role=reader"]) == 1


@pytest.mark.long
def test_certs_claims_that_kept_certificates_are_from_the_ca(admin):
    error = renew(admin, "authority.pem", "authority.key")["error"]
    assert "A.pem: " in error
    assert "client.pem: " in error
    assert renew(admin, "A.pem", "client.pem")["ok"]


@pytest.mark.long
def test_certs_claims_that_kept_certificates_name_their_hosts(admin):
    file = admin.with_name("cluster.toml")
    file.write_text(file.read_text().replace("127.0.0.1", "localhost"))
    assert "issue one for the host" in paxos("certs")["error"]
    assert renew(admin, "A.pem")["ok"]


# Commands that need a quorum.


@pytest.mark.long
@pytest.mark.parametrize(
    "command",
    [
        "put tea hot",
        "get",
        "objects list",
        "objects set stock tea 3 --type dict[str,int]",
        "objects delete stock --all",
        "objects dump output",
        "objects load input",
        "locks",
        "locks --force-release report",
        "members --remove B",
        "members --remove B --force",
        "transfer A",
        "activate 1",
        "backup output",
        "backup output --node A",
    ],
)
@with_threads
async def test_a_command_claims_that_a_quorum_agrees(tmp_path, monkeypatch, command):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "input").write_text(json.dumps({"name": "hits", "type": "counter", "value": 1}))
    with log_loopback(tmp_path, "AB") as log:
        write_cluster_file("cluster.toml", log.cluster)
        async with log.serve("A"):
            result = await asyncio.to_thread(paxos, *command.split(), "--timeout=0.3")
    assert not result["ok"]
    assert not (tmp_path / "output").exists()


@pytest.mark.long
@with_threads
async def test_members_claims_that_its_list_is_current(tmp_path, capsys):
    with log_loopback(tmp_path, "AB") as log:
        write_cluster_file(tmp_path / "cluster.toml", log.cluster)
        async with log.serve("A"):
            await asyncio.to_thread(paxos, "members", "--cluster", tmp_path / "cluster.toml")
    assert "may be outdated" in capsys.readouterr().err


# Files. Incomplete dumps are in test_dump.py.


@pytest.mark.long
@with_threads
async def test_inspect_backup_and_restore_claim_that_their_input_is_whole(tmp_path):
    with log_loopback(tmp_path, "A") as plain:
        log = plain.with_cluster(snapshot_entries=2)
        async with log.serving("A") as servers, log.client() as client:
            while not servers["A"].status().snapshot_below:
                await client.call(Ledger.add.call("tea"), timeout=PATIENT)
    backup = tmp_path / "backup"
    create_backup_from_dir(log.data_dir("A"), backup, Ledger)
    write_cluster_file(tmp_path / "new.toml", replace(log.cluster, name="shop-2"))
    restored = tmp_path / "restored"
    paxos("restore", backup, "--node=A", restored, "--cluster", tmp_path / "new.toml")
    assert "will start from a backup" in paxos("inspect", restored)["what"]
    for file in (
        backup,
        restored / "founding/backup",
        *log.data_dir("A").glob("snapshot-????????"),
    ):
        data = bytearray(file.read_bytes())
        data[-40] ^= 1
        file.write_bytes(data)
    machine = f"{sys.modules[Ledger.__module__].__file__}:Ledger"
    for words in (
        ("inspect", backup),
        ("inspect", restored),
        ("inspect", log.data_dir("A")),
        ("backup", tmp_path / "copy", "--data-dir", log.data_dir("A"), "--with", machine),
        ("restore", backup, "--node=A", tmp_path / "new", "--cluster", tmp_path / "new.toml"),
    ):
        error = paxos(*words)["error"]
        assert "damaged" in error or "corrupt" in error
