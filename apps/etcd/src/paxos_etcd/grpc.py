"""The API over gRPC: length-prefixed protobuf messages on HTTP/2 streams."""

import struct
from functools import partial
from typing import Any
from urllib.parse import quote

from google.protobuf.message import DecodeError

from paxos_etcd import errors
from paxos_etcd._deadline import begin_call
from paxos_etcd.api import Api, Method
from paxos_etcd.errors import Code, EtcdError, as_etcd_error, unimplemented
from paxos_etcd.exchange import Exchange
from paxos_etcd.replies import ProtobufEncoder, Reply

PREFIX = struct.Struct("!?I")
"""Before each message: whether it is compressed, and its length."""

CONTENT_TYPE = b"content-type", b"application/grpc"


def is_grpc(exchange: Exchange) -> bool:
    """Return whether a request has the content type of gRPC, such as `application/grpc+proto`."""
    content_type = exchange.headers.get(b"content-type", b"").lower()
    media_type, _, _parameters = content_type.partition(b";")
    base_type, _, _encoding = media_type.partition(b"+")
    return base_type.strip() == b"application/grpc"


class GrpcCall:
    """One call."""

    def __init__(self, api: Api, exchange: Exchange) -> None:
        self._api = api
        self._exchange = exchange
        self._pacer = api.node.pacer
        self._buffer = bytearray()

    async def serve(self) -> None:
        """Run the call, and send its status."""
        exchange = self._exchange
        trailers = [(b"grpc-status", b"0")]
        begin_call(exchange.headers.get(b"grpc-timeout", b""))
        try:
            if exchange.refusal:
                raise EtcdError(exchange.refusal, Code.RESOURCE_EXHAUSTED)
            method = self._api.by_grpc_path.get(exchange.path)
            if method is None:
                raise unimplemented(exchange.path)
            needs_leader = exchange.headers.get(b"hasleader") == b"true"
            receive = partial(self._receive, method)
            await self._api.call(method, receive, self._send, needs_leader)
        except OSError:  # the connection is gone, so no status can be sent
            raise
        except Exception as raised:  # noqa: BLE001 - the client gets a status in any case
            error = as_etcd_error(raised)
            encoded_reason = quote(str(error), safe=" :/,'").encode()
            trailers = [(b"grpc-status", b"%d" % error.code), (b"grpc-message", encoded_reason)]
        if not exchange.has_started:
            # Without a body, gRPC sends the headers and the trailers as one block.
            trailers = [(b":status", b"200"), CONTENT_TYPE, *trailers]
        exchange.finish(trailers)

    async def _receive(self, method: Method) -> Any:
        if not await self._fill_buffer(PREFIX.size):
            return None
        is_compressed, length = PREFIX.unpack_from(self._buffer)
        if is_compressed:
            raise unimplemented("compressed requests")
        if length > self._api.node.limits.max_request_bytes:
            raise EtcdError(errors.REQUEST_TOO_LARGE)
        end = PREFIX.size + length
        if not await self._fill_buffer(end):
            raise EtcdError("malformed request: it is truncated")
        body = bytes(self._buffer[PREFIX.size : end])
        del self._buffer[:end]
        try:
            return method.request.FromString(body)
        except DecodeError as error:
            raise EtcdError(f"malformed request: {error}") from error

    async def _fill_buffer(self, count: int) -> bool:
        """Read until the buffer has `count` bytes. Return False if the request ends first."""
        while len(self._buffer) < count:
            data = await self._exchange.read()
            if not data:
                return False
            self._buffer += data
        return True

    async def _send(self, response: Any) -> None:
        await self._pacer.step()
        reply = Reply.of(response)
        if reply.content is None:
            body = reply.message.SerializeToString()
            prefix = self._begin_message(len(body))
            await self._exchange.write(prefix + body)
        else:
            await self._send_in_pages(reply)

    async def _send_in_pages(self, reply: Reply) -> None:
        """Send a message whose pages are encoded only when the client can take them."""
        exchange = self._exchange
        segments = await ProtobufEncoder(self._pacer).segments(reply)
        length = sum(len(segment) for segment in segments)
        prefix = self._begin_message(length)
        unsent = [prefix]
        for segment in segments:
            if isinstance(segment, bytes):
                unsent.append(segment)
                continue
            await exchange.writable()
            await self._pacer.bulk_step()
            await exchange.write(b"".join([*unsent, segment.encode()]))
            unsent.clear()
        await exchange.write(b"".join(unsent))

    def _begin_message(self, length: int) -> bytes:
        """Send the headers if this is the first message, and return its prefix."""
        if not self._exchange.has_started:
            self._exchange.start(200, [CONTENT_TYPE])
        is_compressed = False
        return PREFIX.pack(is_compressed, length)
