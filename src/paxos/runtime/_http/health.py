"""Health and metrics of a node, over HTTP: see `[http]` in docs/cluster-file.md.

| page | answer |
|---|---|
| `/livez` | 200 as long as the event loop runs, unless an error has ended the node |
| `/readyz` | 200 if the node is ready to serve clients: see `LogServer.not_ready_reason` |
| `/metrics` | the node's figures, in the format of Prometheus |
"""

from __future__ import annotations

import asyncio
import errno
import logging
import re
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from paxos.errors import MisuseError
from paxos.runtime._net.http import TEXT, Page, encode_page
from paxos.runtime._net.listen import AddressTakenError, listen_at, stop_listening
from paxos.runtime.cluster_file import Address, Cluster
from paxos.state_machine.errors import words

if TYPE_CHECKING:  # which import this module
    from paxos.runtime._http.metrics import Metrics
    from paxos.runtime.log_server import LogServer

TIMEOUT = 5.0
"""How many seconds a request and its answer may take together."""

MAX_HEAD_BYTES = 8 << 10
"""The size of the largest request."""

MAX_OPEN = 64
"""How many connections may be open at once. A new one replaces the oldest."""

REQUEST_LINE = re.compile(
    r"(?:\r\n)?(?P<method>\S+) (?:(?i:https?)://[^/?\s]++|(?=[/*]))"
    r"(?P<path>[^?\s]*)(?:\?\S*)? HTTP/1\."
)
"""A request whose target is a path, an absolute URL, or `*`: see RFC 9112, section 3.2."""

log = logging.getLogger("paxos.runtime")


class Health:
    """The health of a node, from before it has read its folder until it has ended."""

    def __init__(self, make_metrics: Callable[[LogServer, Path], Metrics] | None = None) -> None:
        """Begin without a server."""
        self._make_metrics = make_metrics
        self._server: LogServer | None = None
        self._metrics: Metrics | None = None

    def serves(self, server: LogServer, data_dir: Path) -> None:
        """Report on this server and its folder from now on."""
        self._server = server
        if self._make_metrics is not None:
            self._metrics = self._make_metrics(server, data_dir)

    @property
    def failure(self) -> str:
        """The error that has ended the node, or an empty text."""
        try:
            if self._server is not None:
                self._server.world.raise_what_ended_it()
        except Exception as error:  # noqa: BLE001 - the server's program handles it
            return f"the node has ended: {words(error)}"
        return ""

    @property
    def not_ready_reason(self) -> str:
        """Why the node is not ready, or an empty text."""
        if self._server is None:
            return "it starts"
        return self.failure or self._server.not_ready_reason()

    async def page(self, path: str) -> Page:
        """Return the page at this path."""
        match path:
            case "/livez":
                return _verdict(self.failure)
            case "/readyz":
                return _verdict(self.not_ready_reason)
            case "/metrics":
                if self._metrics is None or self.failure:
                    return _verdict(self.not_ready_reason)
                return 200, *await self._metrics.page()
            case _:
                return 404, TEXT, b"there are /livez, /readyz and /metrics\n"


def _verdict(problem: str) -> Page:
    return 503 if problem else 200, TEXT, f"{problem or 'ok'}\n".encode()


@asynccontextmanager
async def answering(cluster: Cluster, node_id: str) -> AsyncGenerator[Health]:
    """Answer HTTP for this node as long as the block lasts, if the cluster file has `[http]`.

    Raises `MisuseError` if prometheus-client is not installed, and `AddressTakenError`.
    """
    if cluster.http is None or node_id not in cluster.addresses:  # `serve_log` refuses the latter
        yield Health()
        return
    try:
        from paxos.runtime._http.metrics import Metrics  # noqa: PLC0415 - needs prometheus-client
    except ImportError as error:
        raise MisuseError(
            "[http] in cluster.toml needs the library prometheus-client: install "
            "plain-paxos[http], or remove the section"
        ) from error
    address = cluster.http.at(cluster.bind(node_id))
    health = Health(Metrics)
    pages = _Pages(health.page)
    listener = await _listen(address, node_id, pages.connected)
    log.info("%s answers /livez, /readyz and /metrics at http://%s", node_id, address)
    try:
        yield health
    finally:
        try:
            await stop_listening(listener)
        finally:  # a cancellation may interrupt that wait
            await pages.close()


async def _listen(
    address: Address, node_id: str, connected: Callable[[], asyncio.BaseProtocol]
) -> asyncio.Server:
    try:
        return await listen_at(address, connected)
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            raise AddressTakenError(
                f"{address} is taken, where {node_id} would answer HTTP: {node_id} runs already, "
                "or another program listens there. Stop that, or change port_offset in [http] of "
                "cluster.toml"
            ) from error
        raise MisuseError(
            f"cannot answer HTTP at {address}: {error.strerror or error}. Change host in [http] of "
            "cluster.toml"
        ) from error


class _Pages:
    """A small HTTP server: one request on each connection, and never long."""

    def __init__(self, page: Callable[[str], Awaitable[Page]]) -> None:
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
            writer.transport.abort()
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
            oldest.transport.abort()
        try:
            with suppress(OSError, asyncio.IncompleteReadError):  # such as `TimeoutError`
                async with asyncio.timeout(TIMEOUT):
                    writer.write(await self._answer(reader))
                    writer.close()
                    await writer.wait_closed()
        finally:
            writer.transport.abort()
            self._open.pop(writer, None)

    async def _answer(self, reader: asyncio.StreamReader) -> bytes:
        try:
            head = await reader.readuntil(b"\r\n\r\n")
        except asyncio.LimitOverrunError:
            return encode_page((431, TEXT, b"this request is too long\n"))
        request = REQUEST_LINE.match(head.decode("latin-1"))
        if request is None:
            return encode_page((400, TEXT, b"this is no HTTP request\n"))
        method, path = request["method"], request["path"] or "/"
        if method == "OPTIONS":  # HAProxy checks with `OPTIONS /` by default
            page = await self._page({"/": "/readyz", "*": "/livez"}.get(path, path))
            return encode_page(page, with_allow=True)
        if method not in {"GET", "HEAD"}:
            return encode_page((405, TEXT, b"use GET\n"), with_allow=True)
        return encode_page(await self._page(path), with_body=method == "GET")
