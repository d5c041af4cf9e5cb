"""The HTTP endpoints for health checks and metrics. See `[http]` in docs/reference/cluster-file.md.

| path | response |
|---|---|
| `/livez` | 200 while the event loop is running, unless the node has failed |
| `/readyz` | 200 if the node is ready to serve clients: see `LogServer.not_ready_reason` |
| `/metrics` | the node's metrics, in the Prometheus format that the scraper accepts |
"""

import asyncio
import errno
import logging
import re
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from importlib.util import find_spec
from pathlib import Path

from paxos.errors import MisuseError
from paxos.runtime._config.address import Address
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._errors import AddressTakenError
from paxos.runtime._metrics.node_metrics import MonitoredServer, Monitors
from paxos.runtime._sockets.dial import abort
from paxos.runtime._sockets.http import TEXT, Page, encode_page
from paxos.runtime._sockets.listen import listen_at, stop_listening
from paxos.state_machine._errors import words
from paxos.state_machine._privacy import for_log
lazy from paxos.runtime._metrics.prometheus import Metrics

TIMEOUT = 5.0
"""Seconds allowed for a request and its response together."""

MAX_HEAD_BYTES = 8 << 10
"""The maximum size of a request head."""

MAX_OPEN = 64
"""The maximum number of open connections. A new connection evicts the oldest."""

REQUEST_LINE = re.compile(
    r"(?:\r\n)?(?P<method>\S+) (?:(?i:https?)://[^/?\s]++|(?=[/*]))"
    r"(?P<path>[^?\s]*)(?:\?\S*)? HTTP/1\."
)
"""A request whose target is a path, an absolute URL, or `*`: see RFC 9112, section 3.2."""

ACCEPT_HEADER = re.compile(r"\r\naccept:([\t -~]*)(?=\r\n)", re.IGNORECASE)
"""It matches only printable text, because the response may repeat a part of it."""

OPTIONS_PATHS = {"/": "/readyz", "*": "/livez"}
"""The pages that answer an OPTIONS request. HAProxy checks with `OPTIONS /` by default."""

log = logging.getLogger("paxos.runtime")


class Health:
    """The health of a node, from before recovery until after it has stopped."""

    def __init__(self, make_metrics: type[Metrics] | None = None) -> None:
        self._make_metrics = make_metrics
        self._server: MonitoredServer | None = None
        self._metrics: Metrics | None = None
        self._is_bootstrapping = False

    def waits_for_members(self) -> None:
        """Export metrics already, so that an alert can notice a bootstrap that never ends."""
        self._is_bootstrapping = True

    def serves(self, server: MonitoredServer, monitors: Monitors, data_dir: Path) -> None:
        """Start reporting on this server and its data directory."""
        self._server = server
        if self._make_metrics is not None:
            self._metrics = self._make_metrics(server, monitors, data_dir)

    @property
    def failure(self) -> str:
        """The error that stopped the node, or an empty string."""
        try:
            if self._server is not None:
                self._server.world.raise_if_failed()
        except Exception as error:  # noqa: BLE001 - the application handles it
            return f"the node has failed: {for_log(words(error), error)}"
        return ""

    @property
    def not_ready_reason(self) -> str:
        """Why the node is not ready, or an empty string."""
        if self._server is None:
            return "the node is starting"
        return self.failure or self._server.not_ready_reason()

    async def page(self, path: str, accept: str = "") -> Page:
        """Return the page at this path, given the request's `Accept` header."""
        match path:
            case "/livez":
                return _status_page(self.failure)
            case "/readyz":
                return _status_page(self.not_ready_reason)
            case "/metrics":
                return await self._metrics_page(accept)
            case _:
                return 404, TEXT, b"not found: try /livez, /readyz or /metrics\n"

    async def _metrics_page(self, accept: str) -> Page:
        if self._make_metrics is None or self.failure:
            return _status_page(self.not_ready_reason)
        if self._metrics is not None:
            content_type, body = await self._metrics.page(accept)
        elif self._is_bootstrapping:
            content_type, body = self._make_metrics.page_while_starting(accept)
        else:
            return _status_page(self.not_ready_reason)
        return 200, content_type, body


def _status_page(problem: str) -> Page:
    if problem:
        return 503, TEXT, f"{problem}\n".encode()
    return 200, TEXT, b"ok\n"


@asynccontextmanager
async def serve_health(cluster: Cluster, node_id: str) -> AsyncGenerator[Health]:
    """Serve HTTP for the duration of the block, if the cluster file has `[http]`.

    Raises `MisuseError` if prometheus-client is not installed, or `AddressTakenError` if the port
    is in use.
    """
    if cluster.http is None or node_id not in cluster.addresses:  # `serve_log` reports a bad ID
        yield Health()
        return
    if find_spec("prometheus_client") is None:
        raise MisuseError(
            "[http] in cluster.toml requires prometheus-client: install plain-paxos[http], or "
            "remove the section"
        )
    address = cluster.http.at(cluster.bind(node_id))
    health = Health(Metrics)
    pages = _Pages(health.page)
    listener = await _listen(address, node_id, make_protocol=pages.connected)
    log.info("%s serves /livez, /readyz and /metrics at http://%s", node_id, address)
    try:
        yield health
    finally:
        try:
            await stop_listening(listener)
        finally:  # a cancellation may interrupt that wait
            await pages.close()


async def _listen(
    address: Address, node_id: str, make_protocol: Callable[[], asyncio.BaseProtocol]
) -> asyncio.Server:
    try:
        return await listen_at(address, make_protocol)
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            raise AddressTakenError(
                f"{address} is taken, so {node_id} cannot serve HTTP: {node_id} is already "
                "running, or another process listens there. Stop that process, or change "
                "port_offset under [http] in cluster.toml"
            ) from error
        raise MisuseError(
            f"cannot serve HTTP at {address}: {error.strerror or error}. Change host under [http] "
            "in cluster.toml"
        ) from error


class _Pages:
    """A minimal HTTP server: one request per connection, with a timeout."""

    def __init__(self, page: Callable[[str, str], Awaitable[Page]]) -> None:
        self._page = page
        self._open: dict[asyncio.StreamWriter, None] = {}
        """Open connections, the oldest first."""

        self._tasks: set[asyncio.Task[object]] = set()

    def connected(self) -> asyncio.BaseProtocol:
        """Return the protocol of a new connection."""
        return asyncio.StreamReaderProtocol(asyncio.StreamReader(MAX_HEAD_BYTES), self._serve)

    async def close(self) -> None:
        """Close all connections, and wait for their tasks."""
        for writer in tuple(self._open):
            abort(writer.transport)
        if self._tasks:
            await asyncio.wait(self._tasks)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if task := asyncio.current_task():
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        self._open[writer] = None
        if len(self._open) > MAX_OPEN:
            oldest = next(iter(self._open))
            del self._open[oldest]  # now, because many more may arrive before its task ends
            abort(oldest.transport)
        try:
            with suppress(OSError, asyncio.IncompleteReadError):  # includes `TimeoutError`
                async with asyncio.timeout(TIMEOUT):
                    writer.write(await self._answer(reader))
                    writer.close()
                    await writer.wait_closed()
        finally:
            abort(writer.transport)
            self._open.pop(writer, None)

    async def _answer(self, reader: asyncio.StreamReader) -> bytes:
        try:
            head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1")
        except asyncio.LimitOverrunError:
            return encode_page((431, TEXT, b"this request is too long\n"))
        request = REQUEST_LINE.match(head)
        if request is None:
            return encode_page((400, TEXT, b"this is not an HTTP request\n"))
        method = request["method"]
        path = request["path"] or "/"
        accept = ",".join(ACCEPT_HEADER.findall(head))
        if method == "OPTIONS":
            page = await self._page(OPTIONS_PATHS.get(path, path), accept)
            return encode_page(page, with_allow=True)
        if method not in {"GET", "HEAD"}:
            return encode_page((405, TEXT, b"use GET\n"), with_allow=True)
        page = await self._page(path, accept)
        return encode_page(page, with_body=method == "GET")
