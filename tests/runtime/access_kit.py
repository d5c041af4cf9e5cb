"""A log on loopback with access control, which is set up with the `paxos` command."""

from __future__ import annotations

import asyncio
import io
import json
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, redirect_stdout, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from paxos._wire import rpc
from paxos._wire.handshakes import LogHandshake
from paxos.cli import main
from paxos.runtime import Cluster, LogClient, LogServer, TLSFiles, find_cluster, write_cluster_file
from paxos.runtime._config.tokens import Access
from paxos.runtime._sockets import protocol
from paxos.runtime._sockets.dial import close, open_streams
from runtime.event_loop import until
from runtime.log_loopback import LogLoopback, Speaker


def paxos(*words: object) -> dict[str, Any]:
    """Run a command that needs no event loop, and return its JSON result."""
    with redirect_stdout(io.StringIO()) as output:
        main([*map(str, words), "--json"])
    return json.loads(output.getvalue())


@dataclass(frozen=True)
class Issued:
    id: str
    secret: str


class Secured:
    """The settings of one cluster at each step from open to closed."""

    def __init__(self, log: LogLoopback) -> None:
        keys = log.root / "certificates"
        tls = TLSFiles(keys / "authority.pem", keys / "{node}.pem", keys / "{node}.key")
        self.access = Access(keys / "token-authority.pem", keys / "revoked-tokens.txt")
        self.open = log
        self.tls_only = log.with_cluster(tls=tls)
        self.both = log.with_cluster(tls=tls, access=replace(self.access, allow_plaintext=True))
        self.closed = log.with_cluster(tls=tls, access=self.access)
        self.file: Path = log.root / "cluster.toml"
        write_cluster_file(self.file, self.closed.cluster)
        assert self.run("certs")["ok"]

    def run(self, *words: object) -> dict[str, Any]:
        return paxos(*words, "--cluster", self.file)

    def token(self, role: str) -> Issued:
        created = self.run("tokens", "create", role, "--role", role)
        return Issued(created["id"], created["token"])

    def revoke(self, token: Issued) -> None:
        assert self.run("tokens", "revoke", token.id)["ok"]

    def settings(self, token: Issued) -> Cluster:
        """What a client with only this token and the addresses has."""
        return find_cluster(self.open.cluster, token=token.secret)

    def client(self, token: Issued, node_id: str | None = None, **options: Any) -> LogClient:
        return LogClient(self.settings(token), node_id=node_id, **options)

    @asynccontextmanager
    async def speaking(
        self, token: Issued, node_id: str, handshake: LogHandshake, *calls: rpc.LogCall
    ) -> AsyncGenerator[Speaker]:
        """A bare connection with this token, which has sent a handshake and these calls."""
        settings = self.settings(token)
        reader, writer = await open_streams(settings.addresses[node_id], settings.load_client_tls())
        try:
            writer.write(b"".join(map(protocol.encode, [handshake, *calls])))
            yield Speaker(reader, writer)
        finally:
            await close(writer)


def accepts_tokens(server: LogServer) -> bool:
    assert server._access is not None
    return not server._access.policy.why_no_tokens(server._members(), server.world.now())


def has_revoked(server: LogServer, count: int) -> bool:
    assert server._access is not None
    return server._access.status().revoked == count


async def make_leader(servers: dict[str, LogServer], node_id: str) -> None:
    """Return once all nodes follow this one."""
    async with servers[node_id].client() as client:
        while any(server.leader != node_id for server in servers.values()):
            await client.transfer_leadership(node_id, timeout=120)
            with suppress(TimeoutError):
                async with asyncio.timeout(1):
                    await until(lambda: all(it.leader == node_id for it in servers.values()))
