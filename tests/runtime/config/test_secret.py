"""The shared secret: where it comes from, whom it lets in, and where it must not appear."""

import asyncio
import os
import pickle  # noqa: TID251 - Celery pickles its settings
from dataclasses import replace

import pytest

from paxos import MisuseError
from paxos.runtime import (
    Address,
    LogClient,
    RefusedError,
    decide,
    find_cluster,
    read_cluster_file,
)
from paxos.runtime._config.cluster_file import is_exposed, require_credentials
from paxos.runtime._config.secret import client_tls, read_secrets
from runtime.access_kit import paxos
from runtime.event_loop import on_real_sockets
from support.ledger import Ledger

OLD, NEW = "old-" * 8, "new-" * 8
OURS, OURS_TOO = "paxos_secret_" + "a" * 43, "paxos_secret_" + "b" * 43
COMMENT = "# This file is managed centrally. Do not edit it."


def with_secrets(log, *secrets):
    if not secrets:
        return log
    file = log.root / "-".join(secret[:3] for secret in secrets)
    file.write_text("\n".join(secrets))
    return log.with_cluster(secret_file=file)


def cluster_in(directory, text):
    (directory / "cluster.toml").write_text(f'cluster = "shop"\nmode = "log"\n{text}\n')
    return read_cluster_file(directory / "cluster.toml")


@pytest.mark.parametrize(
    ("node", "exposed"),
    [
        ('address = "127.0.0.2:1"', False),
        ('address = "[::1]:1"', False),
        ('address = "localhost:1"', False),
        ('address = "10.0.0.1:1"', True),
        ('address = "localhost.example.org:1"', True),
        ('address = "127.0.0.1:1", bind = "0.0.0.0:1"', True),
        ('address = "10.0.0.1:1", bind = "127.0.0.1:1"', True),
    ],
)
def test_only_literal_loopback_addresses_need_no_secret(tmp_path, node, exposed):
    assert is_exposed(cluster_in(tmp_path, f"nodes.A = {{ {node} }}")) == exposed


def test_an_exposed_node_needs_a_secret_unless_it_is_declared_insecure(tmp_path, monkeypatch):
    cluster = cluster_in(tmp_path, 'nodes.A.address = "10.0.0.1:1"')
    with pytest.raises(MisuseError, match="`paxos secret FILE`"):
        require_credentials(cluster)
    require_credentials(replace(cluster, insecure=True))
    monkeypatch.setenv("PAXOS_SECRET", OLD)
    require_credentials(cluster)


@on_real_sockets
async def test_a_node_without_a_secret_creates_no_directory(log_of_one, tmp_path):
    log = replace(log_of_one, root=tmp_path / "new").with_cluster(binds={"A": Address("::", 1)})
    with pytest.raises(MisuseError, match="has no secret"):
        await log.serve("A").__aenter__()
    assert not log.root.exists()


@pytest.mark.parametrize("text", [f"{OLD}\n", f"\ufeff{OLD}\r\n", f"\n  {OLD}\t\n\n{OLD}"])
def test_a_file_as_editors_save_it_has_the_same_secret(tmp_path, text):
    (tmp_path / "secret").write_bytes(text.encode())
    assert read_secrets(tmp_path / "secret") == (OLD,)


@pytest.mark.parametrize(
    "comment", [COMMENT, f"  #{COMMENT}", f"#\t{NEW}", f"# {OURS}", "#", "#" * 40, "#" + "-" * 40]
)
def test_a_comment_is_no_secret(tmp_path, comment):
    (tmp_path / "secret").write_text(f"{comment}\n{OLD}\n{comment}")
    assert read_secrets(tmp_path / "secret") == (OLD,)


@pytest.mark.parametrize(
    "secret", [f"#{OLD}", f"{OLD} # {NEW}", f"/{OLD}", f"~{OLD}", f'"{OURS}"', f"a-{OURS}", OLD * 9]
)
def test_an_unusual_secret_is_taken_whole(secret, monkeypatch):
    monkeypatch.setenv("PAXOS_SECRET", secret)
    assert read_secrets(None) == (secret,)


@pytest.mark.parametrize(
    "secret",
    [
        f'{{"name":"shop-production-secret","value":"{OURS}"}}',
        f"The secret of the production cluster: {OURS}",
        f"{OURS}  # replaces {OURS_TOO}",
        f"SHOP_PRODUCTION_CLUSTER_PAXOS_SECRET={OURS}",
        f"shop.production.cluster.paxos-secret: {OURS}",
    ],
    ids=range(5),
)
def test_the_text_around_a_generated_secret_is_no_second_secret(secret, monkeypatch):
    monkeypatch.setenv("PAXOS_SECRET", secret)
    assert read_secrets(None) == (secret,)


def test_a_comment_after_a_byte_order_mark_is_no_secret(monkeypatch):
    monkeypatch.setenv("PAXOS_SECRET", f"\ufeff{COMMENT}\r\n{OLD}")
    assert read_secrets(None) == (OLD,)


@pytest.mark.parametrize("first", [OLD, OURS])
@pytest.mark.parametrize("separator", ["", " ", "\t ", "\n"])
def test_a_generated_secret_can_follow_another(first, separator, monkeypatch):
    monkeypatch.setenv("PAXOS_SECRET", first + separator + OURS_TOO)
    assert read_secrets(None) == (first, OURS_TOO)


@pytest.mark.parametrize("path", ["{home}/{name}", "~/{name}", "{name}", "{home}", "."])
def test_the_path_of_a_file_is_no_secret(tmp_path, path, monkeypatch):
    (tmp_path / OLD).write_text(NEW)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PAXOS_SECRET", path.format(home=tmp_path, name=OLD))
    with pytest.raises(MisuseError, match="holds the path of a file") as refusal:
        read_secrets(None)
    assert OLD not in str(refusal.value)


def test_a_variable_with_only_a_comment_does_not_count_as_unset(monkeypatch):
    monkeypatch.setenv("PAXOS_SECRET", COMMENT)
    with pytest.raises(MisuseError, match="only comments"):
        read_secrets(None)


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"", "is empty"),
        (OLD[1:].encode(), "fewer than 32 characters"),
        (f"{OLD}\n{NEW}\n{OLD}x".encode(), "has 3 secrets"),
        (f"{OLD}{OURS}{OURS_TOO}".encode(), "has 3 secrets"),
        (f"{OLD}{OURS[:20]}".encode(), "fewer than 32 characters"),
        (OLD.encode("utf-16"), "not UTF-8"),
        (OLD.encode() * 200, "more than 4096 bytes"),
    ],
    ids=range(7),
)
def test_a_bad_file_is_refused_without_a_quote(tmp_path, content, cause):
    (tmp_path / "secret").write_bytes(content)
    with pytest.raises(MisuseError, match=cause) as refusal:
        read_secrets(tmp_path / "secret")
    assert OLD[1:9] not in str(refusal.value)


def test_the_file_comes_before_the_variable(tmp_path, monkeypatch):
    monkeypatch.setenv("PAXOS_SECRET", OLD)
    (tmp_path / "secret").write_text(NEW)
    url = "paxos://10.0.0.1:1/shop"
    assert find_cluster(url).load_client_tls() is client_tls((OLD,))
    named = find_cluster(f"{url}?secret_file={tmp_path}/secret")
    assert named.load_client_tls() is client_tls((NEW,))


def test_the_settings_do_not_hold_the_secret(log_of_one):
    cluster = with_secrets(log_of_one, OLD).cluster
    cluster.load_tls("A")
    assert OLD not in repr(cluster)
    assert OLD.encode() not in pickle.dumps(cluster)


@pytest.mark.parametrize(
    "rest",
    [
        "{}@h:1/shop",
        "h:1/shop?secret={}",
        "h:1/shop?secret_file={}",
        "h:1/shop?secret_file={}/a",
        "h:1?secret_file={}",
    ],
)
def test_a_secret_in_a_url_is_not_quoted(rest, monkeypatch):
    monkeypatch.setenv("PAXOS_CLUSTER", f"paxos://{rest.format(OLD)}")
    with pytest.raises(MisuseError) as refusal:
        find_cluster().load_client_tls()
    assert OLD not in str(refusal.value)


@pytest.mark.parametrize(
    ("of_nodes", "of_client", "cause"),
    [
        ([OLD], [], "needs its secret"),
        ([OLD], [NEW], "a different secret"),
        ([], [OLD], "has no secret"),
    ],
    ids=["missing", "wrong", "needless"],
)
@on_real_sockets
async def test_a_client_learns_at_once_why_it_is_refused(log_of_three, of_nodes, of_client, cause):
    async with with_secrets(log_of_three, *of_nodes).serving("ABC"):
        client = LogClient(with_secrets(log_of_three, *of_client).cluster)
        async with client, asyncio.timeout(1):
            with pytest.raises(RefusedError, match=cause):
                await client.call(Ledger.add.call("tea"), timeout=10)


@pytest.mark.parametrize(
    ("of_node", "of_client"),
    [([OLD], [OLD]), ([OLD, NEW], [OLD]), ([OLD, NEW], [NEW]), ([NEW], [OLD, NEW])],
    ids=range(4),
)
@on_real_sockets
async def test_one_common_secret_is_enough(alone, of_node, of_client):
    async with with_secrets(alone, *of_node).serve("A"):
        chosen = await decide(with_secrets(alone, *of_client).cluster, "A", b"tea")
    assert chosen.value == b"tea"


@on_real_sockets
async def test_a_system_without_memfd_uses_a_temporary_file(alone, monkeypatch):
    monkeypatch.delattr(os, "memfd_create", raising=False)
    secured = with_secrets(alone, OLD)
    async with secured.serve("A"):
        assert (await decide(secured.cluster, "A", b"tea")).value == b"tea"


def test_the_command_makes_a_private_secret_and_replaces_none(tmp_path):
    file = tmp_path / "shop.secret"
    assert paxos("secret", file)["ok"]
    first = read_secrets(file)
    assert file.stat().st_mode & 0o077 == 0
    assert "exists" in paxos("secret", file)["error"]
    assert read_secrets(file) == first
