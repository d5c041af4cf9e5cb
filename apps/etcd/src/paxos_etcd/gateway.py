"""The JSON gateway: the API over plain HTTP, as Patroni, etcd3gw and curl use it."""

import asyncio
import re
from collections.abc import Iterator
from functools import partial
from http import HTTPStatus
from typing import Any

import msgspec

from paxos_etcd import errors, json_mapping
from paxos_etcd.api import Api, Kind, Method
from paxos_etcd.errors import Code, EtcdError, unimplemented
from paxos_etcd.exchange import Exchange
from paxos_etcd.tasks import race

HTTP_STATUS = {
    Code.NOT_FOUND: HTTPStatus.NOT_FOUND,
    Code.RESOURCE_EXHAUSTED: HTTPStatus.TOO_MANY_REQUESTS,
    Code.UNIMPLEMENTED: HTTPStatus.NOT_IMPLEMENTED,
    Code.INTERNAL: HTTPStatus.INTERNAL_SERVER_ERROR,
    Code.UNAVAILABLE: HTTPStatus.SERVICE_UNAVAILABLE,
}
"""All other errors are 400 Bad Request."""

LARGE_BYTES = 32 << 10
"""A larger request is parsed in a thread, and a larger response is sent in parts."""

JSON = b"application/json"
ROUTE = re.compile(r"/v3(?:alpha|beta)?/(.+)")


class JsonCall:
    """One call."""

    def __init__(self, api: Api, exchange: Exchange) -> None:
        self._api = api
        self._exchange = exchange
        self._pacer = api.node.pacer
        self._requests: Iterator[Any] | None = None

    async def serve(self, body: bytes) -> None:
        """Run the call. Raises `EtcdError` if it fails."""
        exchange = self._exchange
        route = ROUTE.fullmatch(exchange.path)
        if route is None or exchange.method != b"POST":
            reason = "not found: try GET /version, GET /health or POST /v3/kv/range"
            raise EtcdError(reason, Code.NOT_FOUND)
        json_path = route[1]
        method = self._api.by_json_path.get(json_path)
        if method is None:
            raise unimplemented(exchange.path)
        receive = partial(self._receive, method, body)
        if method.kind is Kind.UNARY:
            await self._api.call(method, receive, self._send_body, needs_leader=False)
        elif method.kind is Kind.BLOCKING:
            calling = self._api.call(method, receive, self._send_body, needs_leader=False)
            await race(calling, exchange.disconnected())
        else:  # a stream, with one response per line
            needs_leader = exchange.headers.get(b"grpc-metadata-hasleader") == b"true"
            calling = self._api.call(method, receive, self._send_line, needs_leader)
            await race(calling, exchange.disconnected())
            exchange.finish()

    async def _receive(self, method: Method, body: bytes) -> Any:
        if self._requests is None:
            self._requests = iter(await self._parse(method, body))
        return next(self._requests, None)

    async def _parse(self, method: Method, body: bytes) -> list[Any]:
        if len(body) < LARGE_BYTES:
            requests = json_mapping.parse(method.request, body)
        else:
            requests = await asyncio.to_thread(json_mapping.parse, method.request, body)
        limit = self._api.node.limits.max_request_bytes
        if any(request.ByteSize() > limit for request in requests):
            raise EtcdError(errors.REQUEST_TOO_LARGE)
        return requests

    async def _send_body(self, response: Any) -> None:
        """Send the only response. A large one is encoded as fast as the client takes it."""
        exchange = self._exchange
        unsent = bytearray()
        await self._pacer.step()
        for piece in json_mapping.pieces(response):
            unsent += piece
            if len(unsent) >= LARGE_BYTES:
                await self._write(unsent)
                unsent.clear()
                await self._pacer.bulk_step()
        unsent += b"\n"
        if exchange.has_started:
            await self._write(unsent)
            exchange.finish()
        else:
            await exchange.respond(HTTPStatus.OK, JSON, bytes(unsent))

    async def _send_line(self, response: Any) -> None:
        """Send a response of a stream. Clients expect each in one chunk."""
        line = bytearray(b'{"result":')
        for piece in json_mapping.pieces(response):
            line += piece
            await self._pacer.step()
        await self._write(line + b"}\n")

    async def _write(self, data: bytearray) -> None:
        if not self._exchange.has_started:
            self._exchange.start(HTTPStatus.OK, [(b"content-type", JSON)])
        await self._exchange.write(bytes(data))


async def read_body(exchange: Exchange, max_request_bytes: int) -> bytes:
    """Read a request's body. An oversized one is drained, so that the client sees the error."""
    body = bytearray()
    limit = 2 * max_request_bytes  # for base64
    while data := await exchange.read():
        if len(body) <= limit:
            body += data
    if len(body) > limit:
        raise EtcdError(errors.REQUEST_TOO_LARGE)
    return bytes(body)


async def send_json(exchange: Exchange, document: object, status: int = HTTPStatus.OK) -> None:
    """Send a small document as the whole response."""
    await exchange.respond(status, JSON, msgspec.json.encode(document) + b"\n")


async def send_error(exchange: Exchange, error: EtcdError) -> None:
    """Report an error. Before the first response of a stream, it sets the HTTP status."""
    status = HTTP_STATUS.get(error.code, HTTPStatus.BAD_REQUEST)
    if exchange.has_started:
        details = {"grpc_code": error.code, "http_code": status, "message": str(error)}
        await exchange.write(msgspec.json.encode({"error": details}) + b"\n")
        exchange.finish()
    else:
        document = {"error": str(error), "code": error.code, "message": str(error)}
        await send_json(exchange, document, status)
