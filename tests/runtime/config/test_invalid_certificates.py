"""Certificates that are not valid, and CAs that `paxos certs` did not create."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Generator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa

from paxos import FaultError
from paxos.cli._access.certs import make_certificate
from paxos.runtime._config import tls
from paxos.runtime._decision import client
from runtime.config.test_certificates import certified, demand_reason, renew
from runtime.event_loop import on_real_sockets, turns, until
from runtime.log_loopback import LogLoopback, leader_of, log_loopback
from runtime.loopback import HOST, loopback

HERE = x509.IPAddress(ip_address(HOST))


@pytest.fixture
def shop(tmp_path: Path) -> Generator[LogLoopback]:
    with log_loopback(tmp_path, "AB") as made:
        yield made.with_cluster(tls=certified(made, tmp_path))


def sign_by_another_ca(root: Path, name: str) -> None:
    other = root / "other.pem", root / "other.key"
    make_certificate("other", HERE, *other, signed_by=None)
    make_certificate(name, HERE, root / f"{name}.pem", root / f"{name}.pem.key", signed_by=other)


def issue_for_another_host(root: Path, name: str) -> None:
    own, ca = (root / f"{name}.pem", root / f"{name}.pem.key"), (root / "ca.pem", root / "ca.key")
    make_certificate(name, x509.DNSName("elsewhere.example"), *own, signed_by=ca)


@pytest.mark.long
@pytest.mark.parametrize("spoil", [sign_by_another_ca, issue_for_another_host])
@on_real_sockets
async def test_a_leader_with_an_invalid_certificate_transfers_its_leadership(
    spoil, shop, monkeypatch, caplog
) -> None:
    monkeypatch.setattr(tls, "CHECK_INTERVAL", 0.01)
    async with shop.serving("AB") as servers:
        leader = str(leader_of(servers))
        spoil(shop.root, leader)
        await until(lambda: leader_of(servers) not in {None, leader})
    assert f"{leader}: this node's own certificate is not valid" in caplog.text


@on_real_sockets
async def test_a_node_that_has_never_trusted_its_own_certificate_keeps_leading(
    shop, monkeypatch
) -> None:
    monkeypatch.setattr(tls, "CHECK_INTERVAL", 0)
    sign_by_another_ca(shop.root, "A")
    contexts = shop.cluster.load_tls("A").of_node("A", HOST)
    watching = asyncio.create_task(tls.watch_certificates("A", contexts, pytest.fail))
    await turns(5)
    assert watching.cancel()
    await asyncio.wait([watching])


@on_real_sockets
async def test_a_single_decision_client_reports_its_expired_certificate(
    tmp_path, monkeypatch
) -> None:
    with loopback(tmp_path, "A") as plain:
        one = replace(plain, cluster=replace(plain.cluster, tls=certified(plain, tmp_path)))
        renew(one, "client", timedelta(hours=-1), monkeypatch)
        async with one.serve("A"):
            with pytest.raises(FaultError, match=r"client\.pem: .*has expired"):
                await client.status(one.cluster, "A")


@on_real_sockets
async def test_a_client_of_a_log_reports_its_expired_certificate(shop, monkeypatch) -> None:
    renew(shop, "client", timedelta(hours=-1), monkeypatch)
    async with shop.serve("A"):
        await demand_reason("client.pem: certificate verify failed", shop.cluster, "A")


def test_a_valid_client_certificate_is_not_blamed(shop) -> None:
    assert tls.client_certificate_hint(shop.cluster.load_client_tls()) == ""
    assert tls.client_certificate_hint(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)) == ""


KEYS = {
    "P-384": lambda: (ec.generate_private_key(ec.SECP384R1()), hashes.SHA384()),
    "RSA": lambda: (rsa.generate_private_key(65537, 2048), hashes.SHA256()),
    "Ed25519": lambda: (ed25519.Ed25519PrivateKey.generate(), None),
    "Ed448": lambda: (ed448.Ed448PrivateKey.generate(), None),
}


def write_ca(root: Path, kind: str, key_id: bytes = b"", *, is_ca: bool = True) -> None:
    key, algorithm = KEYS[kind]()
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "company")])
    now, day = datetime.now(UTC), timedelta(days=1)
    made = x509.CertificateBuilder(name, name, key.public_key(), 7, now - day, now + 900 * day)
    made = made.add_extension(x509.BasicConstraints(is_ca, None), critical=True)
    if key_id:
        made = made.add_extension(x509.SubjectKeyIdentifier(key_id), critical=False)
    pem, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    (root / "ca.pem").write_bytes(made.sign(key, algorithm).public_bytes(pem))
    (root / "ca.key").write_bytes(key.private_bytes(pem, form, serialization.NoEncryption()))


@pytest.mark.long
@pytest.mark.parametrize("key_id", [b"", b"chosen by the CA"])
@pytest.mark.parametrize("kind", KEYS)
def test_certificates_fit_an_existing_ca(kind, key_id, tmp_path) -> None:
    write_ca(tmp_path, kind, key_id)
    with loopback(tmp_path, "A") as one:
        assert certified(one, tmp_path).load("A").of_node("A", HOST).certificates()


@pytest.mark.parametrize("reason", ["is not the key of", "is not a CA certificate"])
def test_a_ca_that_cannot_sign_is_refused(reason, tmp_path, capsys) -> None:
    write_ca(tmp_path, "P-384", is_ca=False)
    if "key" in reason:
        key = (tmp_path / "ca.key").read_bytes()
        write_ca(tmp_path, "P-384")
        (tmp_path / "ca.key").write_bytes(key)
    with loopback(tmp_path, "A") as one, pytest.raises(AssertionError):
        certified(one, tmp_path)
    assert reason in capsys.readouterr().err
    assert not (tmp_path / "A.pem").exists()
