"""`paxos tokens`, how clients find a token, and what `paxos status` says about access."""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Callable, Generator
from dataclasses import replace
from pathlib import Path

import pytest
from msgspec import structs

from paxos import MisuseError, blocking
from paxos._wire.reports import AccessStatus
from paxos.cli import main
from paxos.cli._status.access import summarize_access
from paxos.objects import AccessDeniedError, connect
from paxos.runtime import NodeInfo, find_cluster, read_cluster_file, write_cluster_file
from paxos.runtime._config.tls import TokenContext
from paxos.runtime._config.tokens import read_revoked
from runtime.access_kit import Secured
from runtime.log_loopback import log_loopback
from support.command_line import Capture

PATIENT = 120.0
URL = "paxos://127.0.0.1:1/shop"


@pytest.fixture
def secured(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Generator[Secured]:
    monkeypatch.delenv("PAXOS_TOKEN", raising=False)
    with log_loopback(tmp_path, "A") as log:
        yield Secured(log)


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Generator[Secured]:
    """Files for the tests that do not depend on which tokens exist."""
    with log_loopback(tmp_path_factory.mktemp("shared"), "A") as log:
        yield Secured(log)


@pytest.fixture(scope="module")
def secret(shared: Secured) -> str:
    return shared.token("reader").secret


@pytest.fixture
def url(secured: Secured) -> Generator[str]:
    """The URL of a running, closed cluster with objects."""
    with blocking.join(secured.file, "A"):
        yield f"paxos://{secured.open.cluster.addresses['A']}/shop"


def reveals(text: str, secret: str) -> bool:
    return any(secret[at : at + 16] in text for at in range(len(secret) - 16))


def test_the_cluster_file_round_trips(secured: Secured) -> None:
    assert read_cluster_file(secured.file) == secured.closed.cluster


@pytest.mark.parametrize(
    ("old", "new", "error"),
    [("[tls]", "[unused]", "builds on mutual TLS"), ('mode = "log"', "", "requires log mode")],
)
def test_access_control_requires_tls_and_a_log(
    secured: Secured, old: str, new: str, error: str
) -> None:
    sections = secured.file.read_text().replace(old, new).split("\n\n")
    secured.file.write_text("\n\n".join(it for it in sections if not it.startswith("[unused]")))
    with pytest.raises(MisuseError, match=error):
        read_cluster_file(secured.file)


def test_only_the_token_goes_to_standard_output(secured: Secured, capsys: Capture) -> None:
    assert main(["tokens", "create", "web", "--role=reader", f"--cluster={secured.file}"]) == 0
    printed = capsys.readouterr()
    assert printed.out.count("\n") == 1
    assert isinstance(find_cluster(URL, token=printed.out).load_client_tls(), TokenContext)
    assert "reader token web-" in printed.err


def test_no_file_stores_a_token(secured: Secured) -> None:
    token = secured.token("admin")
    key = token.secret[-140:]  # the rest is public, and resembles other certificates
    for path in secured.access.authority.parent.iterdir():
        assert not reveals(path.read_text(), key), path


def test_the_list_shows_which_tokens_are_revoked(secured: Secured) -> None:
    kept, revoked = secured.token("reader"), secured.token("admin")
    secured.revoke(revoked)
    secured.revoke(revoked)
    listed = [(it["id"], it["role"], it["revoked"]) for it in secured.run("tokens")["tokens"]]
    assert listed == [(kept.id, "reader", False), (revoked.id, "admin", True)]
    assert read_revoked(secured.access.revoked) == ([revoked.id], "")


def test_an_unknown_id_is_revoked_only_by_force(secured: Secured) -> None:
    assert "--force" in secured.run("tokens", "revoke", "web-00000000")["error"]
    assert secured.run("tokens", "revoke", "web-00000000", "--force")["ok"]


@pytest.mark.parametrize("content", [b"a-00000000", b"\xef\xbb\xbfa-00000000 # lost\r\n\r\n"])
def test_a_list_that_was_edited_by_hand_is_extended(secured: Secured, content: bytes) -> None:
    secured.access.revoked.write_bytes(content)
    token = secured.token("reader")
    secured.revoke(token)
    assert read_revoked(secured.access.revoked) == (["a-00000000", token.id], "")


@pytest.mark.parametrize("name", ["", "two words", "ä", "x" * 56, "a#b"])
def test_an_invalid_name_is_refused(shared: Secured, name: str) -> None:
    assert "not a valid name" in shared.run("tokens", "create", name, "--role", "reader")["error"]


def test_a_missing_revocation_list_is_not_replaced_by_an_empty_one(secured: Secured) -> None:
    secured.access.revoked.unlink()
    assert "copy it from a node" in secured.run("certs")["error"]


@pytest.mark.long
def test_a_node_does_not_start_without_the_revocation_list(secured: Secured) -> None:
    secured.access.revoked.unlink()
    with pytest.raises(MisuseError, match="cannot read the revoked tokens"):
        blocking.join(secured.file, "A")


def test_another_ca_cannot_be_the_authority_for_tokens(secured: Secured) -> None:
    access = replace(secured.access, authority=secured.closed.cluster.tls.authority)
    with pytest.raises(MisuseError, match="not an authority for tokens"):
        replace(secured.closed.cluster, access=access).load_tls("A")


def test_tokens_work_without_the_key_of_the_clusters_ca(secured: Secured) -> None:
    secured.access.authority.with_name("authority.key").unlink()
    secured.access.authority.unlink()
    assert secured.run("certs")["ok"]
    assert secured.token("reader").secret


def test_client_credentials_follow_their_order_of_precedence(
    secured: Secured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PAXOS_TOKEN", secured.token("reader").secret)
    with_files = f"{URL}?cacert=a&cert=b&key=c"
    assert find_cluster(URL).token_context is not None
    assert isinstance(find_cluster(secured.file).load_client_tls(), TokenContext)
    assert find_cluster(with_files).token_context is None
    assert find_cluster(secured.closed.cluster).token_context is None


def test_a_variable_that_holds_no_token_is_ignored_without_access_control(
    secured: Secured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PAXOS_TOKEN", "17")
    assert find_cluster(URL).token_context is None
    with pytest.raises(MisuseError, match=r"\$PAXOS_TOKEN is not a token"):
        find_cluster(secured.file)
    for log in (secured.open, secured.tls_only):
        file = secured.file.with_name("without-access.toml")
        write_cluster_file(file, log.cluster)
        assert find_cluster(file).token_context is None
        file.unlink()


def test_a_token_in_quotes_is_not_ignored(secret: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PAXOS_TOKEN", f'"{secret}"')
    with pytest.raises(MisuseError, match=r"\$PAXOS_TOKEN is not a token"):
        find_cluster(URL)


DAMAGE: dict[str, Callable[[str], str]] = {
    "cut off": lambda token: token[:-20],
    "without its start": lambda token: token[5:],
    "with a typo": lambda token: token[:900] + token[900:920].swapcase() + token[920:],
    "not ASCII": lambda token: f"{token}ä",
    "twice": lambda token: token * 2,
}


@pytest.mark.parametrize("damage", DAMAGE)
def test_the_error_for_a_damaged_token_does_not_reveal_it(secret: str, damage: str) -> None:
    with pytest.raises(MisuseError, match=r"`token` is (not a token|damaged)") as raised:
        find_cluster(URL, token=DAMAGE[damage](secret))
    assert raised.value.__context__ is None
    assert not reveals(str(raised.value), secret)


@pytest.mark.parametrize(
    "place", ["{}", "paxos://:{}@127.0.0.1:1/shop", "paxos://127.0.0.1:1/shop?token={}"]
)
@pytest.mark.parametrize("is_in_environment", [False, True])
def test_a_token_passed_as_a_url_is_not_echoed(
    secret: str, monkeypatch: pytest.MonkeyPatch, place: str, is_in_environment: bool
) -> None:
    monkeypatch.setenv("PAXOS_CLUSTER", place.format(secret))
    with pytest.raises(MisuseError, match=r"set \$PAXOS_TOKEN") as raised:
        find_cluster(None if is_in_environment else place.format(secret))
    assert not reveals("".join(traceback.format_exception(raised.value)), secret)


@pytest.mark.parametrize(
    "command",
    [
        "{}",
        "status --token {}",
        "status --cluster {}",
        "status --timeout={} --json",
        "tokens revoke {}",
        "tokens create {} --role reader",
        "inspect {}",
    ],
)
def test_a_token_on_the_command_line_is_not_echoed(
    shared: Secured, secret: str, monkeypatch: pytest.MonkeyPatch, capfd: Capture, command: str
) -> None:
    monkeypatch.chdir(shared.file.parent)
    try:
        code = main(command.format(secret).split())
    except SystemExit as stop:
        code = stop.code
    assert code != 0
    assert not reveals("".join(capfd.readouterr()), secret)


@pytest.mark.long
def test_a_reader_can_use_every_kind_of_read_of_the_blocking_api(
    secured: Secured, url: str
) -> None:
    with blocking.connect(url, token=secured.token("reader").secret, timeout=PATIENT) as cluster:
        stock = cluster.dict[str, int]("stock")
        assert cluster.list_objects() == cluster.list_locks() == []  # these activate a version
        token = secured.token("writer").secret
        with blocking.connect(url, token=token, timeout=PATIENT, session_ttl=PATIENT) as writer:
            writer.dict[str, int]("stock").set("tea", 3, ttl=1000)
            with writer.election("boss").lead("me"):
                assert cluster.election("boss").leader() == "me"
        assert stock.get("tea") == 3
        assert next(stock.watch()).value == 3
        assert cluster.transact(lambda tx: tx.dict[str, int]("stock").get("tea")) == 3


@pytest.mark.long
def test_every_write_with_a_read_only_token_raises(
    secured: Secured, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PAXOS_TOKEN", secured.token("reader").secret)

    async def write() -> None:
        async with connect(url, timeout=PATIENT) as cluster:
            stock = cluster.dict[str, int]("stock")
            for attempt in (
                lambda: stock.set("tea", 3),
                lambda: stock.set("tea", 3, ephemeral=True),
                lambda: cluster.counter("hits").add(1),
                lambda: cluster.transact(lambda tx: tx.counter("hits").add(1)),
                cluster.lock("report").__aenter__,
                cluster.queue[str]("jobs").take().__aenter__,
            ):
                with pytest.raises(AccessDeniedError, match="needs the writer role"):
                    await attempt()

    with blocking.connect(url, token=secured.token("writer").secret, timeout=PATIENT) as writer:
        writer.queue[str]("jobs").put("one")
    asyncio.run(write())


@pytest.mark.long
@pytest.mark.parametrize(("role", "code"), [("writer", 1), ("admin", 0)])
def test_only_an_admin_takes_a_backup(
    secured: Secured, url: str, monkeypatch: pytest.MonkeyPatch, role: str, code: int
) -> None:
    monkeypatch.setenv("PAXOS_TOKEN", secured.token(role).secret)
    backup = secured.file.with_name("shop.backup")
    assert main(["backup", str(backup), "--cluster", url, "--timeout", str(PATIENT)]) == code
    assert backup.exists() == (code == 0)


CLOSED = AccessStatus(False, 0, 0, (), 0, "")


@pytest.mark.parametrize(
    ("other", "state", "text"),
    [
        (NodeInfo(), "open", "no roles are enforced by B"),
        (
            NodeInfo(access=AccessStatus(True, 2, 5, (), 0, "")),
            "open",
            "all rights on B; plaintext clients: 2 now, 5 since",
        ),
        (None, "unknown", "nothing is known about B"),
        (NodeInfo(access=CLOSED), "closed", "Access is closed"),
    ],
)
def test_status_reports_access_as_closed_only_if_all_members_enforce_it(
    other: NodeInfo | None, state: str, text: str
) -> None:
    infos = {"A": NodeInfo(access=CLOSED)}
    if other is not None:
        infos["B"] = other
    summary = summarize_access(find_cluster(URL), "AB", infos)
    assert (summary.state, summary.problem) == (state, "")
    assert text in summary.text


def test_the_status_reports_different_lists_of_the_same_length() -> None:
    infos = {
        name: NodeInfo(access=structs.replace(CLOSED, revoked=1, revoked_digest=name))
        for name in "AB"
    }
    assert "revoked different tokens" in summarize_access(find_cluster(URL), "AB", infos).problem


def test_the_status_of_a_cluster_without_access_control_does_not_mention_it() -> None:
    assert summarize_access(find_cluster(URL), "A", {"A": NodeInfo()}) is None
