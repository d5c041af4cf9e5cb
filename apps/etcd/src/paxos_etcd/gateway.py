"""The JSON gateway: the API over HTTP/1.1, as Patroni, etcd3gw and curl use it."""

import asyncio
import json
import re
from collections.abc import AsyncIterator
from contextlib import suppress
from http import HTTPStatus
from typing import Any, cast

import h11
import msgspec
from google.protobuf import json_format

from paxos_etcd import errors
from paxos_etcd.errors import Code, EtcdError
from paxos_etcd.service import ETCD_VERSION, Method, Service, unimplemented
from paxos_etcd.tasks import race

HTTP_STATUS = {
    Code.NOT_FOUND: HTTPStatus.NOT_FOUND,
    Code.RESOURCE_EXHAUSTED: HTTPStatus.TOO_MANY_REQUESTS,
    Code.UNIMPLEMENTED: HTTPStatus.NOT_IMPLEMENTED,
    Code.UNAVAILABLE: HTTPStatus.SERVICE_UNAVAILABLE,
}
"""All other errors are 400 Bad Request."""

LARGE_BYTES = 32 << 10
"""Protobuf's JSON mapping is slow, so larger messages are converted in a thread."""

MAX_REQUESTS = 10_000
"""How many requests the body of a stream may hold."""

LINGER_TIMEOUT = 2.0
READ_BYTES = 256 << 10
JSON = ("Content-Type", "application/json")
NON_SPACE = re.compile(r"\S")


class GatewayConnection:
    """One HTTP/1.1 connection."""

    def __init__(
        self, service: Service, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._service = service
        self._methods = {path: method for method in service.methods for path in method.json_paths}
        self._reader = reader
        self._writer = writer
        self._http = h11.Connection(h11.SERVER)

    async def serve(self, received: bytes) -> None:
        """Answer requests until the connection ends. `received` has been read already."""
        self._http.receive_data(received)
        while True:
            try:
                request = await self._next_event()
                if not isinstance(request, h11.Request):
                    return
                await self._route(request, await self._read_body())
            except h11.RemoteProtocolError as error:
                await self._fail(EtcdError(f"malformed HTTP request: {error}"))
                await self._linger()
            except EtcdError as error:
                await self._fail(error)
            if self._http.states != {h11.CLIENT: h11.DONE, h11.SERVER: h11.DONE}:
                return
            self._http.start_next_cycle()

    async def _linger(self) -> None:
        """Discard input for a while. Closing with unread data is a reset, which loses the reply."""
        if self._writer.can_write_eof():
            self._writer.write_eof()
        with suppress(TimeoutError):
            async with asyncio.timeout(LINGER_TIMEOUT):
                while await self._reader.read(READ_BYTES):
                    pass

    async def _next_event(self) -> object:
        while (event := self._http.next_event()) is h11.NEED_DATA:
            if self._http.they_are_waiting_for_100_continue:
                await self._send(h11.InformationalResponse(status_code=100, headers=[]))
            self._http.receive_data(await self._reader.read(READ_BYTES))
        return event

    async def _read_body(self) -> bytes:
        """Read the body. An oversized one is drained, so that the client sees the error."""
        body, limit = bytearray(), 2 * self._service.node.limits.max_request_bytes  # for base64
        while isinstance(event := await self._next_event(), h11.Data):
            if len(body) <= limit:
                body += event.data
        if len(body) > limit:
            raise EtcdError(errors.REQUEST_TOO_LARGE)
        return bytes(body)

    async def _route(self, request: h11.Request, body: bytes) -> None:
        path = request.target.decode("latin-1").partition("?")[0]
        api = re.fullmatch(r"/v3(?:alpha|beta)?/(.+)", path)
        if path == "/version" and request.method == b"GET":
            cluster_version = ETCD_VERSION.rpartition(".")[0] + ".0"
            await self._respond({"etcdserver": ETCD_VERSION, "etcdcluster": cluster_version})
        elif path == "/health" and request.method == b"GET":
            reason = self._service.node.server.not_ready_reason()
            status = HTTPStatus.SERVICE_UNAVAILABLE if reason else HTTPStatus.OK
            await self._respond({"health": "false" if reason else "true", "reason": reason}, status)
        elif api is None or request.method != b"POST":
            reason = "not found: try GET /version, GET /health or POST /v3/kv/range"
            raise EtcdError(reason, Code.NOT_FOUND)
        elif (method := self._methods.get(api[1])) is None:
            raise unimplemented(path)
        elif method.is_stream:
            await self._stream(method, body, dict(request.headers))
        else:
            response = await method.handler((await self._parse(method, body))[0])
            await self._respond(await _to_json(response))

    async def _parse(self, method: Method, body: bytes) -> list[Any]:
        if len(body) < LARGE_BYTES:
            requests = _from_json(method.request, body)
        else:
            requests = await asyncio.to_thread(_from_json, method.request, body)
        limit = self._service.node.limits.max_request_bytes
        if any(request.ByteSize() > limit for request in requests):
            raise EtcdError(errors.REQUEST_TOO_LARGE)
        return requests

    async def _stream(self, method: Method, body: bytes, headers: dict[bytes, bytes]) -> None:
        """Send each response as a chunk. An error before the first one sets the HTTP status."""
        parsed = await self._parse(method, body)

        async def requests() -> AsyncIterator[Any]:
            for request in parsed:
                yield request

        async def send(response: Any) -> None:
            if self._http.our_state is h11.SEND_RESPONSE:
                await self._send(h11.Response(status_code=200, headers=[JSON]))
            await self._send(h11.Data(_line({"result": await _to_json(response)})))

        needs_leader = headers.get(b"grpc-metadata-hasleader") == b"true"
        guards = [self._service.require_leader()] if needs_leader else []
        await race(method.handler(requests(), send), self._disconnected(), *guards)
        await self._send(h11.EndOfMessage())

    async def _disconnected(self) -> None:
        """Raise `ConnectionError` when the client disconnects. Pipelined requests are kept."""
        while len(self._http.trailing_data[0]) < READ_BYTES:
            if not (data := await self._reader.read(READ_BYTES)):
                break
            self._http.receive_data(data)
        raise ConnectionResetError

    async def _fail(self, error: EtcdError) -> None:
        status = HTTP_STATUS.get(error.code, HTTPStatus.BAD_REQUEST)
        if self._http.our_state is h11.SEND_BODY:
            details = {"grpc_code": error.code, "http_code": status, "message": str(error)}
            await self._send(h11.Data(_line({"error": details})), h11.EndOfMessage())
        else:
            document = {"error": str(error), "code": error.code, "message": str(error)}
            await self._respond(document, status)

    async def _respond(self, document: dict[str, Any], status: int = HTTPStatus.OK) -> None:
        body = _line(document)
        headers = [JSON, ("Content-Length", str(len(body)))]
        response = h11.Response(status_code=status, headers=headers)
        await self._send(response, h11.Data(body), h11.EndOfMessage())

    async def _send(self, *events: h11.Event) -> None:
        try:
            self._writer.write(b"".join(self._http.send(event) or b"" for event in events))
        except h11.LocalProtocolError as error:  # such as a body in reply to HEAD
            raise ConnectionAbortedError from error
        await self._writer.drain()


def _from_json(kind: Any, body: bytes) -> list[Any]:
    """Parse the requests in a body. A stream may have several, one after the other."""
    requests: list[Any] = []
    try:
        text, end = body.decode().strip() or "{}", 0
        while found := NON_SPACE.search(text, end):
            if len(requests) == MAX_REQUESTS:
                raise EtcdError(errors.REQUEST_TOO_LARGE)
            document, end = json.JSONDecoder().raw_decode(text, found.start())
            if not isinstance(document, dict):
                raise EtcdError("malformed request: expected a JSON object")
            fields = cast("dict[str, Any]", document)
            requests.append(json_format.ParseDict(fields, kind(), ignore_unknown_fields=True))
    except EtcdError:
        raise
    except Exception as error:  # protobuf raises many kinds of errors for bad input
        raise EtcdError(f"malformed request: {str(error)!a:.200}") from error
    return requests


async def _to_json(message: Any) -> dict[str, Any]:
    if message.ByteSize() < LARGE_BYTES:
        return json_format.MessageToDict(message, preserving_proto_field_name=True)
    convert = json_format.MessageToDict
    return await asyncio.to_thread(convert, message, preserving_proto_field_name=True)


def _line(document: dict[str, Any]) -> bytes:
    return msgspec.json.encode(document) + b"\n"
