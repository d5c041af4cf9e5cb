"""Applies a node's `AccessPolicy` to its connections, and follows the list of revoked tokens."""

import asyncio
import logging
import ssl
from collections import Counter
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial

from paxos._engine.access.connection_limit import ConnectedClient
from paxos._engine.access.policy import AccessPolicy
from paxos._wire.reports import IDS_PER_PAGE, AccessStatus, TrustStatus
from paxos.errors import MisuseError
from paxos.runtime._config.authorities import authorities_of, context_of
from paxos.runtime._config.tokens import Access, read_revoked
from paxos.runtime._net.turns import Turns

RELOAD_INTERVAL = 0.5
"""Seconds between checks of the list of revoked tokens."""

log = logging.getLogger("paxos.runtime")


def trust_of(
    transport: asyncio.Transport | None, access: AccessControl | None, position: int
) -> TrustStatus:
    """Answer `AskForTrust`. A node reloads its CAs for each connection, so a new one has them."""
    if access is not None:
        return access.trust(transport, position)
    return TrustStatus(authorities_of(context_of(transport)).of_certificates)


class AccessControl:
    """The access control of a node with `[access]`."""

    def __init__(
        self,
        settings: Access,
        node_id: str,
        members: Callable[[], Collection[str]],
        remembered: Collection[str],
        remember: Callable[[Collection[str]], None],
    ) -> None:
        """`remembered` has the revoked IDs that earlier processes have passed to `remember`.

        Raises `MisuseError` if the list of revoked tokens is missing or invalid.
        """
        self._loop = asyncio.get_running_loop()
        self.policy = AccessPolicy(node_id, self._loop.time())
        self._settings = settings
        self._node_id = node_id
        self.members = members
        self._holders: dict[str, dict[ConnectedClient, ssl.SSLContext | None]] = {}
        """The open connections of each token, with the contexts that verified them."""

        self._contexts = Counter[ssl.SSLContext | None]()
        """How many of those connections each context has. A changed CA file gives a new one."""

        self._plaintext: set[ConnectedClient] = set()
        """The open client connections without TLS."""

        self._plaintext_count = 0
        """How many such connections there have been, including closed ones."""

        self._turns = Turns()
        self._timer: asyncio.TimerHandle | None = None
        self._last_problem = ""
        self._loaded_version = self._file_version()
        token_ids, problem = read_revoked(settings.revoked)
        if problem:
            raise MisuseError(problem)
        self._remember = remember
        self._revoked = sorted(self.policy.revoke([*token_ids, *remembered]))
        """The revoked IDs. New ones are appended, so that a client can read them in pages."""

        self._unlisted = sorted(set(remembered).difference(token_ids))
        """The revoked IDs that are no longer in the file."""

    def start(self) -> None:
        """Follow the list of revoked tokens until `stop`."""
        if self._revoked:  # each time, because a save may fail, or its file may be deleted
            self._remember(tuple(self._revoked))
        self._timer = self._loop.call_later(RELOAD_INTERVAL, self._reload)

    def stop(self) -> None:
        """Stop following the list."""
        if self._timer is not None:
            self._timer.cancel()

    def status(self) -> AccessStatus:
        """Describe the current state."""
        return AccessStatus(
            allows_plaintext=self._settings.allow_plaintext,
            plaintext_clients=len(self._plaintext),
            plaintext_connections=self._plaintext_count,
            waits_for=tuple(self.policy.not_enforcing(self.members())),
            revoked=self.policy.revoked_count,
            revoked_digest=self.policy.revoked_digest,
        )

    def trust(self, transport: asyncio.Transport | None, position: int) -> TrustStatus:
        """Answer `AskForTrust`."""
        current = authorities_of(context_of(transport))
        has_removed_any = any(
            authorities_of(context).of_tokens - current.of_tokens for context in self._contexts
        )
        return TrustStatus(
            authorities=current.of_certificates,
            token_authorities=current.of_tokens,
            has_outdated_connections=bool(current.of_tokens) and has_removed_any,
            revoked=tuple(self._revoked[position : position + IDS_PER_PAGE]),
            unlisted=tuple(self._unlisted[:IDS_PER_PAGE]),
            is_list_damaged=bool(self._last_problem),
        )

    def add(
        self, connection: ConnectedClient, transport: asyncio.Transport, *, is_plaintext: bool
    ) -> None:
        """Keep track of an admitted client, if it has a token or uses no TLS."""
        if connection.grant is not None:
            holders = self._holders.setdefault(connection.grant.token_id, {})
            context = context_of(transport)
            holders[connection] = context
            self._contexts[context] += 1
        elif is_plaintext:
            self._plaintext.add(connection)
            self._plaintext_count += 1

    def forget(self, connection: ConnectedClient) -> None:
        """Forget a closed connection."""
        self._plaintext.discard(connection)
        if connection.grant is None:
            return
        holders = self._holders[connection.grant.token_id]
        context = holders.pop(connection)
        self._contexts[context] -= 1
        if not self._contexts[context]:
            del self._contexts[context]
        if not holders:
            del self._holders[connection.grant.token_id]

    def _file_version(self) -> tuple[int, ...]:
        with suppress(OSError):  # reading it reports the error
            stat = self._settings.revoked.stat()
            return stat.st_ino, stat.st_size, stat.st_ctime_ns
        return ()

    def _reload(self) -> None:
        """Revoke the tokens that were added to the list. A damaged list restores none."""
        self.start()  # schedules the next check
        version = self._file_version()
        if version == self._loaded_version and not self._last_problem:
            return
        token_ids, problem = read_revoked(self._settings.revoked)
        newly_revoked = self.policy.revoke(token_ids)
        self._revoked += sorted(newly_revoked)
        if newly_revoked:
            self._remember(tuple(self._revoked))
        self._unlisted = sorted(set(self._revoked).difference(token_ids))
        for token_id in newly_revoked & self._holders.keys():
            connections = list(self._holders[token_id])
            self._turns.defer(partial(self._disconnect, connections))
        if newly_revoked:
            log.info("%s: tokens revoked so far: %d", self._node_id, self.policy.revoked_count)
        if not problem:  # otherwise try again: the cause may be a lack of file descriptors
            self._loaded_version = version
        elif problem != self._last_problem:
            log.warning("%s: %s", self._node_id, problem)
        self._last_problem = problem

    def _disconnect(self, connections: list[ConnectedClient]) -> None:
        """Close the connections of a revoked token, which also ends their watches."""
        while connections and self._turns.has_time():
            connection = connections.pop()
            if connection.grant is not None:
                connection.refuse(self.policy.why_revoked(connection.grant))
        if connections:
            self._turns.defer(partial(self._disconnect, connections))
