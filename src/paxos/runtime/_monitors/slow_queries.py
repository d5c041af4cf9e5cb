"""Confines a slow query to the node that it is blocking.

A client leaves a silent node, and would block the next one with the same query. So another thread
tells it that the node is alive. At the time limit, that thread refuses and interrupts the query.

Only classic machines and the shared objects block a node. For other queries, see `ClassQueries`.
"""

import asyncio
import threading
from collections import deque
from time import monotonic
from typing import Any, Final, TypeAlias

from paxos._engine.calls.long_poll import Query
from paxos._engine.client.liveness import LIMIT_IN_WINDOWS, query_limit
from paxos._engine.events import Client
from paxos._wire import rpc
from paxos.runtime._client.client_driver import is_client_on
from paxos.runtime._config.network import SENDER, STREAM_IDS, WRITE_FROM_THREAD
from paxos.runtime._driver.disk_thread import DiskThread
from paxos.runtime._driver.interrupts import QueryTimeout, interrupt_query
from paxos.runtime._embedded.in_process import Pipe
from paxos.runtime._net.connection import SIGN_OF_LIFE, Connection
from paxos.runtime._sockets import protocol
from paxos.state_machine._calls.sessions import Outcome
from paxos.state_machine._errors import MachineError
from paxos.state_machine._replica.replica import Replica

MAX_OVERDUE: Final = 64

ROUND_IN_LIMITS: Final = 10
"""A client that tries all other nodes returns within this many time limits."""

_CallKey: TypeAlias = tuple[str, int, int]


class SlowQueries:
    """Runs the queries of one node on its event loop, where `check` can see them."""

    def __init__(
        self, replica: Replica[Any], window: float, disk: DiskThread, limit: float | None = None
    ) -> None:
        """`window` is the election timeout, in seconds. The disk's thread does the checks."""
        self._replica = replica
        longest_silence = LIMIT_IN_WINDOWS * window
        self.limit = query_limit(window, limit)
        self._silent_limit = min(self.limit, longest_silence)
        """The limit if the client cannot be told to wait. It would send a longer query from node
        to node, without ever getting an answer."""

        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._lock = threading.Lock()
        """Keeps the event loop inside the query while `check` uses the query's connection."""

        self._running: Query | None = None
        self._seen_at: float | None = None
        """When `check` first saw the running query."""

        self._is_refused = False
        self._overdue = deque[_CallKey](maxlen=MAX_OVERDUE)
        """Refused calls whose clients could not be told, and will retry here after other nodes."""

        self._overdue_until = 0.0
        """When to forget them, because a restarted client reuses its name and its numbers."""

        disk.call_when_idle(window / 2, self.check)

    def run(self, query: Query) -> Outcome:
        """Run a query. Raises `MachineError` if it fails or is interrupted."""
        if self._overdue:
            self._refuse_if_overdue(query)
        self._running = query
        try:
            return self._replica.query(query.payload)
        except QueryTimeout as timeout:  # it arrived while another error was being handled
            raise MachineError(f"a query failed: {timeout}") from timeout
        finally:
            with self._lock:
                self._running = None
                self._seen_at = None

    def keep_waiting(self, client: Client) -> None:
        """Tell a client that this node is alive, while its query runs off the event loop."""
        if isinstance(client, Connection):
            client.announce(SIGN_OF_LIFE)

    def _refuse_if_overdue(self, query: Query) -> None:
        if monotonic() >= self._overdue_until:
            self._overdue.clear()
        elif (key := _key_of(query)) and key in self._overdue:
            self._overdue.remove(key)
            raise MachineError(self._silent_refusal)

    def check(self) -> None:
        """Look at the running query. Called from another thread."""
        with self._lock:
            query = self._running
            if query is None or not isinstance(query.client, Connection):
                return
            if self._blocks_too(query.client):  # it cannot resend the query, and may want to wait
                return
            if self._seen_at is None:
                self._seen_at = monotonic()
                self._is_refused = False
            elapsed = monotonic() - self._seen_at
            if elapsed < self.limit:
                is_told = _send_now(query.client, SIGN_OF_LIFE)
                if is_told or elapsed < self._silent_limit:
                    return
            if not self._is_refused:  # code in C may ignore the interrupt for a long time
                self._is_refused = True
                self._refuse(query, query.client)
            self._overdue_until = monotonic() + ROUND_IN_LIMITS * self._silent_limit
            interrupt_query(self._thread)

    def _blocks_too(self, client: Connection) -> bool:
        """Whether a client shares this node's event loop."""
        transport = client.transport
        if transport is None:
            return False
        address = transport.get_extra_info("peername") or transport.get_extra_info(STREAM_IDS)
        return isinstance(transport, Pipe) or is_client_on(self._loop, address)

    @property
    def _refusal(self) -> str:
        return (
            f"the query has blocked its node for more than {self.limit:g} s: do less work in one "
            "query, for example by reading in pages, or raise max_query_seconds under [limits] in "
            "the cluster.toml of all nodes"
        )

    @property
    def _silent_refusal(self) -> str:
        if self._silent_limit == self.limit:
            return self._refusal
        return (
            f"the query has blocked its node for more than {self._silent_limit:g} s: do less work "
            "in one query, for example by reading in pages. It may take up to max_query_seconds "
            "only if the node's MessageNetwork has thread_safe=True"
        )

    def _refuse(self, query: Query, client: Connection) -> None:
        is_told = _send_now(client, protocol.encode(rpc.Declined(query.number, self._refusal)))
        if not is_told and (key := _key_of(query)):
            self._overdue.append(key)


def _send_now(client: Connection, frame: bytes) -> bool:
    """Write from another thread. Return False if the network does not allow that."""
    transport = client.transport
    if transport is None:
        return False
    if transport.get_extra_info("socket") is not None:
        client.announce(frame)
    elif write := transport.get_extra_info(WRITE_FROM_THREAD):
        write(frame)
    else:
        return False
    return True


def _key_of(query: Query) -> _CallKey | None:
    """Return what all attempts of one call on a `MessageNetwork` have in common."""
    client = query.client
    if not isinstance(client, Connection) or client.transport is None:
        return None
    sender = client.transport.get_extra_info(SENDER)
    return None if sender is None else (sender, query.number, hash(query.payload))
