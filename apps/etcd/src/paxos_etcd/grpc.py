"""The API over gRPC: length-prefixed protobuf messages on HTTP/2 streams.

Calls that arrive together start in the same event loop iteration, so their writes share a log entry
and an fsync.
"""

import asyncio
import logging
import struct
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from typing import Any
from urllib.parse import quote

from google.protobuf.message import DecodeError
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes

from paxos_etcd import errors
from paxos_etcd.errors import Code, EtcdError
from paxos_etcd.service import Method, Service, unimplemented
from paxos_etcd.tasks import race

PREFIX = struct.Struct("!?I")
"""Before each message: whether it is compressed, and its length."""

WINDOW_BYTES = 1 << 20
READ_BYTES = 256 << 10
RESPONSE_HEADERS = [(b":status", b"200"), (b"content-type", b"application/grpc")]

log = logging.getLogger("paxos_etcd")


class Call:
    """The incoming side of one HTTP/2 stream."""

    def __init__(self, stream_id: int, max_bytes: int) -> None:
        self.stream_id = stream_id
        self.task: asyncio.Task[None] | None = None
        self.has_responded = False
        self._max_bytes = max_bytes
        self._buffer = bytearray()
        self._has_ended = self._has_overflowed = False
        self._arrived = asyncio.Event()

    def feed(self, data: bytes) -> None:
        """Take bytes from the client."""
        self._has_overflowed |= len(self._buffer) > self._max_bytes + PREFIX.size
        if not self._has_overflowed:
            self._buffer += data
        self._arrived.set()

    def end(self) -> None:
        """Note that the client has sent everything."""
        self._has_ended = True
        self._arrived.set()

    async def receive(self, kind: Any) -> Any:
        """Return the next request, or None after the last one."""
        if not await self._has(PREFIX.size):
            return None
        is_compressed, length = PREFIX.unpack_from(self._buffer)
        if is_compressed:
            raise unimplemented("compressed requests")
        if length > self._max_bytes:
            raise EtcdError(errors.REQUEST_TOO_LARGE)
        end = PREFIX.size + length
        if not await self._has(end):
            raise EtcdError("malformed request: it is truncated")
        body = bytes(self._buffer[PREFIX.size : end])
        del self._buffer[:end]
        try:
            return kind.FromString(body)
        except DecodeError as error:
            raise EtcdError(f"malformed request: {error}") from error

    async def requests(self, kind: Any) -> AsyncIterator[Any]:
        """Yield all requests."""
        while (request := await self.receive(kind)) is not None:
            yield request

    async def _has(self, count: int) -> bool:
        while len(self._buffer) < count:
            if self._has_overflowed:
                raise EtcdError(errors.TOO_MANY_REQUESTS)
            if self._has_ended:
                return False
            self._arrived.clear()
            await self._arrived.wait()
        return True


class GrpcConnection:
    """One HTTP/2 connection, with a task for each call."""

    def __init__(
        self, service: Service, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._service = service
        self._methods = {method.grpc_path.encode(): method for method in service.methods}
        self._reader = reader
        self._writer = writer
        self._calls: dict[int, Call] = {}
        self._window_opened = asyncio.Event()
        self._will_flush = False
        # Only two request headers are read, and response headers are constants.
        self._h2 = H2Connection(
            H2Configuration(
                client_side=False,
                validate_inbound_headers=False,
                normalize_inbound_headers=False,
                validate_outbound_headers=False,
                normalize_outbound_headers=False,
            )
        )

    async def serve(self, received: bytes) -> None:
        """Serve calls until the connection ends. `received` has been read already."""
        self._h2.initiate_connection()
        # Advertise more than our limit, so that excess streams fail instead of waiting forever.
        streams = 2 * self._service.node.limits.max_streams + 100
        self._h2.update_settings(
            {
                SettingCodes.MAX_CONCURRENT_STREAMS: streams,
                SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES,
            }
        )
        self._h2.increment_flow_control_window(WINDOW_BYTES)
        try:
            while received:
                for event in self._h2.receive_data(received):
                    self._handle(event)
                self._flush_soon()
                await self._writer.drain()
                received = await self._reader.read(READ_BYTES)
        except ProtocolError as error:
            log.info("closing an HTTP/2 connection: %s", error)
        finally:
            with suppress(ProtocolError):
                self._h2.close_connection()
            self._flush()
            tasks = [call.task for call in self._calls.values() if call.task]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def _handle(self, event: events.Event) -> None:
        match event:
            case events.RequestReceived(stream_id=id, headers=headers):
                call = self._calls[id] = Call(id, self._service.node.limits.max_request_bytes)
                is_excess = len(self._calls) > self._service.node.limits.max_streams
                call.task = asyncio.create_task(self._run(call, dict(headers), is_excess))
                call.task.add_done_callback(lambda _: self._calls.pop(id))
            case events.DataReceived(stream_id=id, data=data, flow_controlled_length=length):
                self._h2.acknowledge_received_data(length, id)
                if id in self._calls:
                    self._calls[id].feed(data)
            case events.StreamEnded(stream_id=id) if id in self._calls:
                self._calls[id].end()
            case events.StreamReset(stream_id=id) if id in self._calls:
                if task := self._calls[id].task:
                    task.cancel()
            case events.WindowUpdated() | events.RemoteSettingsChanged():
                self._window_opened.set()
            case _:
                pass

    async def _run(self, call: Call, headers: dict[Any, Any], is_excess: bool) -> None:
        code, text = Code.OK, ""
        try:
            path = headers.get(b":path", b"")
            if is_excess:
                text = "too many concurrent streams on this connection: raise --max-streams"
                raise EtcdError(text, Code.RESOURCE_EXHAUSTED)
            if path not in self._methods:
                raise unimplemented(path.decode("latin-1"))
            await self._dispatch(call, self._methods[path], headers.get(b"hasleader") == b"true")
        except EtcdError as error:
            code, text = error.code, str(error)
        except (OSError, ProtocolError):  # the client is gone
            return
        except Exception:
            log.exception("a call failed")
            code, text = Code.INTERNAL, "internal error: see the server's log"
        self._finish(call, code, text)

    async def _dispatch(self, call: Call, method: Method, needs_leader: bool) -> None:
        if needs_leader and not self._service.node.has_leader:
            raise EtcdError(errors.NO_LEADER)
        if method.is_stream:
            guards = [self._service.require_leader()] if needs_leader else []
            send = partial(self._send, call)
            await race(method.handler(call.requests(method.request), send), *guards)
        elif (request := await call.receive(method.request)) is None:
            raise EtcdError("malformed request: it is empty")
        else:
            await self._send(call, await method.handler(request))

    async def _send(self, call: Call, response: Any) -> None:
        """Send a message, as fast as flow control and the socket allow."""
        if not call.has_responded:
            call.has_responded = True
            self._h2.send_headers(call.stream_id, RESPONSE_HEADERS)
        body = response.SerializeToString()
        rest = memoryview(PREFIX.pack(False, len(body)) + body)
        while rest:
            window = self._h2.local_flow_control_window(call.stream_id)
            if (size := min(window, self._h2.max_outbound_frame_size)) <= 0:
                self._window_opened.clear()
                await self._window_opened.wait()
                continue
            self._h2.send_data(call.stream_id, bytes(rest[:size]))
            self._flush_soon()
            if rest := rest[size:]:
                await asyncio.sleep(0)
            await self._writer.drain()

    def _finish(self, call: Call, code: Code, text: str) -> None:
        trailers = [(b"grpc-status", b"%d" % code)]
        if text:
            trailers.append((b"grpc-message", quote(text, safe=" :/,'").encode()))
        with suppress(ProtocolError):
            headers = trailers if call.has_responded else RESPONSE_HEADERS + trailers
            self._h2.send_headers(call.stream_id, headers, end_stream=True)
            if code:  # the client may still be sending
                self._h2.reset_stream(call.stream_id)
        self._flush_soon()

    def _flush_soon(self) -> None:
        """Write the frames of this event loop iteration together."""
        if not self._will_flush:
            self._will_flush = True
            asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        self._will_flush = False
        if (data := self._h2.data_to_send()) and not self._writer.is_closing():
            self._writer.write(data)
