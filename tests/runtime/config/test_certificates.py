"""`[tls]` in `cluster.toml`: each node and client presents a certificate with its name."""

from __future__ import annotations

import asyncio
import errno
import os
import shutil
import ssl
import time
from collections.abc import Callable, Generator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from paxos.cli import main
from paxos.cli._access import certs
from paxos.cli._access.certs import make_certificate
from paxos.errors import MisuseError
from paxos.runtime import (
    TLS,
    Address,
    Cluster,
    LogClient,
    TLSFiles,
    UnreachableError,
    log_status,
    read_cluster_file,
    write_cluster_file,
)
from paxos.runtime._config import tls
from paxos.runtime._config.tls import expiry_warning, problem_of
from paxos.runtime._decision import client
from paxos.runtime._driver import loop as world
from paxos.runtime._net.outbound import Peers
from paxos.runtime._sockets import dial
from runtime.event_loop import on_real_sockets, turns, until
from runtime.log_loopback import Ledger, LogLoopback, leader_of, log_loopback
from runtime.loopback import HOST, Loopback, loopback

TEA = Ledger.add.call("tea")


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with certificates for A, B and clients."""
    directory = tmp_path_factory.mktemp("made")
    with loopback(directory, "AB") as shop:
        certified(shop, directory)
    return directory


@pytest.fixture
def files(made: Path, tmp_path: Path) -> TLSFiles:
    """A copy of them, which a test may change."""
    for file in made.glob("*.*"):
        shutil.copy(file, tmp_path)
    return files_in(tmp_path)


@pytest.fixture
def pair_of_log(files: TLSFiles, tmp_path: Path) -> Generator[LogLoopback]:
    """A log of A and B, with certificates."""
    with log_loopback(tmp_path, "AB") as made:
        yield made.with_cluster(tls=files)


@pytest.fixture
def pair(files: TLSFiles, tmp_path: Path) -> Generator[Loopback]:
    """A cluster of A and B, with certificates."""
    with loopback(tmp_path, "AB") as made:
        yield made.with_cluster(tls=files)


def files_in(directory: Path) -> TLSFiles:
    return TLSFiles(directory / "ca.pem", directory / "{node}.pem", directory / "{node}.pem.key")


def certified(shop: Loopback | LogLoopback, directory: Path) -> TLSFiles:
    """Have `paxos certs` make certificates for all."""
    files, path = files_in(directory), directory / "cluster.toml"
    write_cluster_file(path, replace(shop.cluster, tls=files))
    assert read_cluster_file(path).tls == files
    assert main(["certs", "--cluster", str(path)]) == 0
    return files


@pytest.mark.parametrize("name", ["ca.key", "ca.pem"])
def test_certificates_can_be_made_once_a_full_disk_has_room(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sync = os.fsync

    def fail_for_this_file(descriptor: int) -> None:
        if any(tmp_path.rglob(f"{name}.new")):
            raise OSError(errno.ENOSPC, "No space left on device")
        sync(descriptor)

    with loopback(tmp_path, "A") as shop:
        monkeypatch.setattr(os, "fsync", fail_for_this_file)
        with pytest.raises(AssertionError):
            certified(shop, tmp_path)
        monkeypatch.undo()
        assert certified(shop, tmp_path).load("A")


def give_certificate(of: str, to: str, files: TLSFiles) -> None:
    for old, new in zip(files.named(of).paths, files.named(to).paths, strict=True):
        if old != new:
            shutil.copy(old, new)


@on_real_sockets
async def test_a_cluster_file_is_enough_for_nodes_and_clients_of_a_log(
    pair_of_log: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    async with pair_of_log.serving("AB"), pair_of_log.client() as asking:
        assert await asking.call(TEA) == 1
    assert "certificate" not in caplog.text


@on_real_sockets
async def test_a_cluster_file_is_enough_for_a_single_decision_cluster(pair: Loopback) -> None:
    async with pair.serve("AB"):
        assert (await client.decide(pair.cluster, "A", b"tea")).value == b"tea"


@on_real_sockets
async def test_a_client_certificate_cannot_authenticate_a_node(
    pair: Loopback, caplog: pytest.LogCaptureFixture
) -> None:
    give_certificate("client", "B", pair.cluster.tls)
    async with pair.serve("AB") as (a, _):
        await until(lambda: "its certificate is for client: give B one" in caplog.text)
        assert "B" not in dict(a.node.node.incarnations)


@on_real_sockets
async def test_a_client_certificate_cannot_authenticate_a_log_node(
    pair_of_log: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    give_certificate("client", "B", pair_of_log.cluster.tls)
    async with pair_of_log.serve("A") as a, pair_of_log.serve("B"):
        await until(lambda: "A refuses B: its certificate is for client: give B" in caplog.text)
        assert "B" not in dict(a.node.log.slots.blank.incarnations)


def test_nodes_with_individual_certificates_require_them_from_peers(pair: Loopback) -> None:
    assert own_contexts(pair.cluster.tls, "A").of_node("A", HOST).check_names


def test_nodes_that_share_a_certificate_keep_working(pair: Loopback) -> None:
    assert not own_contexts(pair.cluster.tls, "client").of_node("A", HOST).check_names


def test_a_program_decides_whether_names_are_checked(pair: Loopback) -> None:
    contexts = replace(own_contexts(pair.cluster.tls, "A"), check_names=False)
    assert not contexts.of_node("A", HOST).check_names


def own_contexts(files: TLSFiles, name: str) -> TLS:
    """The contexts of a program that knows nothing of `[tls]`."""
    return replace(files.load(name), check_names=None)


@on_real_sockets
async def test_new_certificates_are_used_without_a_restart(pair_of_log: LogLoopback) -> None:
    cluster = pair_of_log.cluster
    async with pair_of_log.serve("A"):
        await log_status(cluster, "A")
        for file in pair_of_log.root.glob("*.pem*"):
            file.unlink()
        certified(pair_of_log, pair_of_log.root)  # by a new authority
        await log_status(cluster, "A")


async def demand_reason(reason: str, cluster: Cluster, node_id: str) -> None:
    """A client is told why it cannot reach a node. On a busy machine, a handshake takes long."""
    for timeout in (0.1, 1, 10, 60):
        with pytest.raises(UnreachableError) as error:
            await log_status(cluster, node_id, timeout=timeout)
        if reason in str(error.value):
            return
    raise error.value


@on_real_sockets
async def test_a_certificate_for_another_host_is_reported_with_the_remedy(
    pair_of_log: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    files, elsewhere = pair_of_log.cluster.tls, x509.IPAddress(ip_address("10.9.9.9"))
    authority = (files.authority, files.authority.with_suffix(".key"))
    make_certificate("B", elsewhere, *files.named("B").paths[1:], signed_by=authority)
    async with pair_of_log.serve("A"), pair_of_log.serve("B"):
        seen_by_a = f"B at {pair_of_log.cluster.addresses['B']}: certificate verify"
        await until(lambda: seen_by_a in caplog.text)
        for start in (seen_by_a, "B: this node's own certificate is not valid"):
            line = next(line for line in caplog.messages if start in line)
            assert "issue one for the host in cluster.toml" in line
        await demand_reason("issue one for the host", pair_of_log.cluster, "B")


@on_real_sockets
async def test_an_untrusted_peer_is_logged_with_the_remedy(
    pair_of_log: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    _, certificate, key = pair_of_log.cluster.tls.named("client").paths
    make_certificate("client", x509.DNSName("client"), certificate, key, signed_by=None)
    async with pair_of_log.serve("A"):
        await demand_reason("check its log", pair_of_log.cluster, "A")
        assert "A refuses a connection: certificate verify failed" in caplog.text
        assert "sign all certificates with one CA" in caplog.text


def with_pass_phrase(key: Path) -> bytes:
    return serialization.load_pem_private_key(key.read_bytes(), None).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(b"sesame"),
    )


def make_weak(certificate: Path, key: Path) -> None:
    """Put a certificate with a key of 1024 bits there, as old devices have it."""
    secret = rsa.generate_private_key(65537, 1024)  # noqa: S505 - that is the point
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "client")])
    now = datetime.now(UTC)
    made = x509.CertificateBuilder(name, name, secret.public_key(), 1, now, now + timedelta(1))
    pem = serialization.Encoding.PEM
    certificate.write_bytes(made.sign(secret, hashes.SHA256()).public_bytes(pem))
    form = serialization.PrivateFormat.PKCS8
    key.write_bytes(secret.private_bytes(pem, form, serialization.NoEncryption()))


UNUSABLE: dict[str, tuple[str, Callable[[Path], object], str]] = {
    "missing": ("client.pem.key", Path.unlink, "No such file"),
    "no authority": (
        "ca.pem",
        lambda path: path.write_text("soon"),
        "must hold a certificate in PEM",
    ),
    "a key in its place": (
        "client.pem",
        lambda path: shutil.copy(f"{path}.key", path),
        "must hold a certificate in PEM",
    ),
    "too weak": (
        "client.pem.key",
        lambda path: make_weak(path.with_suffix(""), path),
        r"too weak \(EE_KEY_TOO_SMALL\)",
    ),
    "of another": (
        "client.pem.key",
        lambda path: shutil.copy(path.with_name("A.pem.key"), path),
        r"the key does not match .*client\.pem",
    ),
    "encrypted": (
        "client.pem.key",
        lambda path: path.write_bytes(with_pass_phrase(path)),
        "pass phrase. Set the environment variable PAXOS_PASS_PHRASE",
    ),
}


@pytest.mark.parametrize("what", UNUSABLE)
def test_an_unusable_file_is_reported_with_the_reason(what: str, pair_of_log: LogLoopback) -> None:
    name, spoil, reason = UNUSABLE[what]
    spoil(pair_of_log.root / name)
    with pytest.raises(MisuseError, match=rf"cannot use \S*/{name}: .*{reason}"):
        LogClient(pair_of_log.cluster)


def test_the_environment_holds_the_pass_phrase_of_a_key(
    pair_of_log: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    key = pair_of_log.cluster.tls.named("client").key
    key.write_bytes(with_pass_phrase(key))
    monkeypatch.setenv("PAXOS_PASS_PHRASE", "sesame")
    assert pair_of_log.cluster.load_client_tls() is not None
    monkeypatch.setenv("PAXOS_PASS_PHRASE", "basil")
    with pytest.raises(MisuseError, match="the key's pass phrase does not match PAXOS_PASS_PHRASE"):
        pair_of_log.cluster.load_client_tls()


def test_a_renewal_without_the_key_is_logged_and_changes_nothing(
    pair_of_log: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    files = pair_of_log.cluster.tls
    loaded = files.load("A").of_node("A", HOST)
    before = loaded.certificates()
    shutil.copy(files.named("B").certificate, files.named("A").certificate)
    assert loaded.certificates() == before
    assert "keeping the previous certificates: cannot use" in caplog.text


def make_intermediate(files: TLSFiles) -> None:
    """Let another authority sign the one that has signed all certificates."""
    old = x509.load_pem_x509_certificate(files.authority.read_bytes())
    root = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "root")])
    begins, ends = old.not_valid_before_utc, old.not_valid_after_utc
    new = x509.CertificateBuilder(root, old.subject, old.public_key(), 1, begins, ends)
    for extension in old.extensions:
        if not isinstance(extension.value, x509.AuthorityKeyIdentifier):
            new = new.add_extension(extension.value, extension.critical)
    signed = new.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    files.authority.write_bytes(signed.public_bytes(serialization.Encoding.PEM))


def test_an_intermediate_ca_is_enough(pair: Loopback) -> None:
    make_intermediate(pair.cluster.tls)
    shown, _ = pair.cluster.tls.load("A").of_node("A", HOST).certificates()
    assert shown["issuer"] != shown["subject"]


def test_a_certificate_omits_the_trailing_dot_of_a_host(tmp_path: Path) -> None:
    """Certificates name hosts in this way."""
    with loopback(tmp_path, "A") as shop:
        named = shop.with_cluster(addresses={"A": Address("localhost.", 7000)})
        shown, _ = certified(named, tmp_path).load("A").of_node("A", "localhost.").certificates()
    assert shown["subjectAltName"] == (("DNS", "localhost"),)


def test_contexts_may_ask_for_another_curve(pair: Loopback) -> None:
    contexts = own_contexts(pair.cluster.tls, "A")
    listening = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=pair.root / "ca.pem")
    listening.load_cert_chain(*pair.cluster.tls.named("A").paths[1:])
    listening.verify_mode = ssl.CERT_REQUIRED
    listening.set_ecdh_curve("prime256v1")
    assert replace(contexts, listening=listening).of_node("A", HOST).check_names


def renew(
    shop: Loopback | LogLoopback, name: str, lifetime: timedelta, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Make this certificate again, with the same key."""
    authority = shop.root / "ca.pem", shop.root / "ca.key"
    own, signed_by = (shop.root / f"{name}.pem", shop.root / f"{name}.pem.key"), authority
    if name == "authority":
        own, signed_by = authority, None
    monkeypatch.setattr(certs, "LIFETIME", lifetime)
    make_certificate(name, x509.IPAddress(ip_address(HOST)), *own, signed_by=signed_by)


@pytest.mark.parametrize("name", ["A", "authority"])
def test_a_warning_names_the_certificate_that_expires_soon(
    name: str, pair: Loopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    renew(pair, name, timedelta(days=100), monkeypatch)
    contexts, now = pair.cluster.tls.load("A").of_node("A", HOST), time.time()
    assert expiry_warning(contexts, now + 80 * 86400) == ("", False)
    warning, has_ended = expiry_warning(contexts, now + 95 * 86400)
    assert warning.startswith(f"the certificate of {name} expires on ")
    assert not has_ended


@on_real_sockets
async def test_a_node_warns_when_its_certificate_has_expired(
    pair: Loopback, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(tls, "CHECK_INTERVAL", 0)
    heard = asyncio.Event()

    async def ended() -> None:
        heard.set()

    contexts = pair.cluster.tls.load("A").of_node("A", HOST)
    watching = asyncio.create_task(tls.watch_certificates("A", contexts, ended))
    await turns(3)
    assert not heard.is_set()
    renew(pair, "A", timedelta(hours=-1), monkeypatch)
    await heard.wait()
    assert "A: its certificate or its CA has expired" in caplog.text
    watching.cancel()
    await asyncio.wait([watching])


@pytest.mark.long
@on_real_sockets
async def test_a_leader_with_an_expired_certificate_transfers_leadership(
    pair_of_log: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls, "CHECK_INTERVAL", 0.01)
    async with pair_of_log.serving("AB") as servers:
        leader = str(leader_of(servers))
        renew(pair_of_log, leader, timedelta(hours=-1), monkeypatch)
        await until(lambda: leader_of(servers) not in {None, leader})


@on_real_sockets
async def test_leadership_is_not_transferred_to_a_member_without_an_address(
    pair_of_log: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with pair_of_log.serving("AB") as servers:
        leader = leader_of(servers)
        world = servers[str(leader)].world
        with monkeypatch.context() as unknown:
            unknown.setattr(Peers, "address_of", lambda *_: "")
            await world._step_down(pair_of_log.cluster.load_tls(str(leader)))
        assert leader_of(servers) == leader


@pytest.mark.parametrize("newest", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@on_real_sockets
async def test_trust_in_a_peer_depends_only_on_its_own_certificate(
    pair_of_log: LogLoopback, monkeypatch: pytest.MonkeyPatch, newest: ssl.TLSVersion
) -> None:
    address = pair_of_log.cluster.addresses["A"]
    renew(pair_of_log, "B", timedelta(hours=-1), monkeypatch)
    ours = pair_of_log.cluster.load_tls("B").connecting
    ours._latest.maximum_version = newest
    assert not await dial.is_trusted(address, ours)  # nobody is there
    async with pair_of_log.serve("A"):
        assert await dial.is_trusted(address, ours)
        renew(pair_of_log, "A", timedelta(hours=-1), monkeypatch)
        assert not await dial.is_trusted(address, ours)


@pytest.mark.long
@on_real_sockets
async def test_a_leader_keeps_leading_if_all_certificates_have_expired(
    pair_of_log: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise, its clients would have to open new connections, and could not."""
    tried: list[bool] = []

    async def is_trusted(*arguments: Any) -> bool:
        tried.append(await dial.is_trusted(*arguments))
        return tried[-1]

    monkeypatch.setattr(world, "is_trusted", is_trusted)
    monkeypatch.setattr(tls, "CHECK_INTERVAL", 0.01)
    async with pair_of_log.serving("AB"):
        for name in "AB":
            renew(pair_of_log, name, timedelta(hours=-1), monkeypatch)
        tried.clear()
        await until(lambda: len(tried) > 3)
        assert not any(tried[1:])  # the first may have begun before both had ended


def test_certificates_that_exist_are_kept(pair: Loopback, tmp_path: Path) -> None:
    before = {file: file.read_bytes() for file in tmp_path.glob("*.pem*")}
    for missing in (pair.cluster.tls.authority, pair.cluster.tls.named("B").certificate):
        missing.unlink()
    certified(pair, tmp_path)
    changed = {file.name for file, content in before.items() if file.read_bytes() != content}
    assert changed == {"ca.pem", "B.pem"}, "keys are kept, too"


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("", "first add a [tls] section to"),
        ('[tls]\nauthority = "a.pem"\ncertificate = "node.pem"\nkey = "node.key"', "{node}"),
    ],
)
def test_each_certificate_needs_its_own_path(
    tmp_path: Path, text: str, complaint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "cluster.toml"
    path.write_text(f'cluster = "shop"\n[nodes.A]\naddress = "a:7000"\n{text}')
    assert main(["certs", "--cluster", str(path)]) == 1
    assert complaint in capsys.readouterr().err


def test_a_server_only_certificate_is_reported_with_the_remedy() -> None:
    """Many authorities of companies make such certificates."""
    error = ssl.SSLCertVerificationError()
    error.verify_code, error.verify_message = 26, "unsuitable certificate purpose"
    assert problem_of(error).endswith("issue it for both client and server authentication")
