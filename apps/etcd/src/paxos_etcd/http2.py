"""HTTP/2 connections (RFC 9113), over `h2`.

Requests that arrive together start in the same event loop iteration, so their writes share a log
entry and an fsync.
"""

import asyncio
import logging
from contextlib import suppress
from typing import NoReturn

from h2 import events
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import FrameTooLargeError, ProtocolError
from h2.settings import SettingCodes, Settings

from paxos_etcd._h2 import ServerConnection
from paxos_etcd.exchange import READ_BYTES, Exchange, Handler, Headers
from paxos_etcd.tasks import Pacer

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
FRAME_HEADER_BYTES = 9

# Frame types.
HEADERS = 1
GOAWAY = 7

WINDOW_BYTES = 1 << 20
CREDIT_BYTES = WINDOW_BYTES // 4
"""A flow control window is reopened in steps of at least this size."""

SETTINGS = {
    # `h2` ends the connection if a client exceeds this limit, which it may not have received yet.
    # So there is none, and a stream beyond `max_streams` fails on its own, with the reason.
    SettingCodes.MAX_CONCURRENT_STREAMS: (1 << 31) - 1,
    SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES,
    SettingCodes.MAX_HEADER_LIST_SIZE: H2Connection.DEFAULT_MAX_HEADER_LIST_SIZE,
}

log = logging.getLogger("paxos_etcd")


class Http2Connection:
    """One connection, with a task for each stream."""

    def __init__(
        self,
        handler: Handler,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        pacer: Pacer,
        max_streams: int,
    ) -> None:
        self.writer = writer
        self.pacer = pacer
        self.window_opened = asyncio.Event()
        self.h2 = ServerConnection()
        self.h2.local_settings = Settings(client=False, initial_values=SETTINGS)
        self._handler = handler
        self._reader = reader
        self._max_streams = max_streams
        self._streams: dict[int, Http2Exchange] = {}
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._credit = 0
        """Bytes received that have not yet been returned to the connection's window."""

        self._will_flush = False

    async def serve(self, received: bytes) -> None:
        """Serve requests until the connection ends. `received` is the start of the preface."""
        self.h2.initiate_connection()
        self.h2.increment_flow_control_window(WINDOW_BYTES)
        self.flush()
        try:
            rest = await self._reader.readexactly(len(PREFACE) - len(received))
            self.h2.receive_data(received + rest)
            buffer = bytearray()
            while data := await self._reader.read(READ_BYTES):
                buffer += data
                await self._receive_frames(buffer)
                self.flush_soon()
                await self.writer.drain()
            self.h2.close_connection()
        except ProtocolError as error:  # a GOAWAY frame is queued, and `flush` sends it
            log.info("closing an HTTP/2 connection: %s", error)
        except asyncio.CancelledError:
            self.h2.close_connection()
            raise
        finally:
            self.flush()
            for task in self._tasks.values():
                task.cancel()
            await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    async def _receive_frames(self, buffer: bytearray) -> None:
        """Remove the complete frames from the buffer, and handle them."""
        while len(buffer) >= FRAME_HEADER_BYTES:
            # A frame starts with three bytes of payload length, and one byte of type.
            length = int.from_bytes(buffer[:3])
            if length > self.h2.max_inbound_frame_size:
                self.h2.close_connection(ErrorCodes.FRAME_SIZE_ERROR)
                raise FrameTooLargeError(f"a frame has {length} bytes")
            end = FRAME_HEADER_BYTES + length
            if len(buffer) < end:
                return
            frame = bytes(buffer[:end])
            del buffer[:end]
            frame_type = frame[3]
            # A lone ping or window update is cheap, and must not wait behind requests.
            if buffer or frame_type == HEADERS:
                await self.pacer.step()
            # On a GOAWAY, `h2` would drop all streams, but they must complete (section 6.8).
            if not _is_graceful_goaway(frame):
                for event in self.h2.receive_data(frame):
                    self._handle(event)

    def _handle(self, event: events.Event) -> None:
        match event:
            case events.RequestReceived(stream_id=id, headers=headers):
                self._open(id, dict(headers))
            case events.DataReceived(stream_id=id, data=data, flow_controlled_length=length):
                self._reopen_window(length)
                if id in self._streams:
                    self._streams[id].feed(data, length)
            case events.StreamEnded(stream_id=id) if id in self._streams:
                self._streams[id].end()
            case events.StreamReset(stream_id=id) if id in self._tasks:
                self._tasks[id].cancel()
            case events.WindowUpdated() | events.RemoteSettingsChanged():
                self.window_opened.set()
            case events.ConnectionTerminated():
                raise ConnectionResetError
            case _:
                pass

    def _reopen_window(self, length: int) -> None:
        """Credit the connection at once, so that a stream that is not read blocks no other."""
        self._credit += length
        if self._credit >= CREDIT_BYTES:
            self.h2.increment_flow_control_window(self._credit)
            self._credit = 0

    def _open(self, id: int, headers: dict[bytes, bytes]) -> None:
        def forget(_: object) -> None:
            del self._streams[id]
            del self._tasks[id]

        stream = Http2Exchange(self, id, headers)
        if len(self._streams) >= self._max_streams:
            stream.refusal = "too many concurrent streams on this connection: raise --max-streams"
        self._streams[id] = stream
        task = asyncio.create_task(self._run(stream))
        self._tasks[id] = task
        task.add_done_callback(forget)

    async def _run(self, stream: Http2Exchange) -> None:
        with suppress(OSError):  # the client is gone
            await self._handler(stream)

    def flush_soon(self) -> None:
        """Write the frames of this event loop iteration together."""
        if not self._will_flush:
            self._will_flush = True
            asyncio.get_running_loop().call_soon(self.flush)

    def flush(self) -> None:
        """Write the pending frames to the socket."""
        self._will_flush = False
        data = self.h2.data_to_send()
        if data and not self.writer.is_closing():
            self.writer.write(data)


def _is_graceful_goaway(frame: bytes) -> bool:
    frame_type = frame[3]
    stream_id = frame[5:9]
    error_code = frame[13:17]
    zero = bytes(4)
    return frame_type == GOAWAY and stream_id == zero and error_code == zero


class Http2Exchange(Exchange):
    """One stream of a connection."""

    has_trailers = True

    def __init__(self, connection: Http2Connection, id: int, headers: dict[bytes, bytes]) -> None:
        super().__init__(headers.get(b":method", b""), headers.get(b":path", b""), headers)
        self._connection = connection
        self._h2 = connection.h2
        self._id = id
        self._received = bytearray()
        self._credit = 0
        self._has_ended = False
        self._arrived = asyncio.Event()

    def feed(self, data: bytes, length: int) -> None:
        """Take bytes from the client. `length` includes their padding."""
        self._received += data
        self._credit += length
        self._arrived.set()

    def end(self) -> None:
        """Note that the client has sent everything."""
        self._has_ended = True
        self._arrived.set()

    async def read(self) -> bytes:
        """Return what has arrived. Flow control stops a client whose data is not being read."""
        while True:
            if self._credit >= CREDIT_BYTES and not self._has_ended:
                with suppress(ProtocolError):
                    self._h2.increment_flow_control_window(self._credit, self._id)
                self._credit = 0
                self._connection.flush_soon()
            if self._received or self._has_ended:
                break
            self._arrived.clear()
            await self._arrived.wait()
        data = bytes(self._received)
        self._received.clear()
        return data

    def start(self, status: int, headers: Headers) -> None:
        """Begin the response."""
        self.has_started = True
        try:
            self._h2.send_headers(self._id, [(b":status", b"%d" % status), *headers])
        except ProtocolError as error:
            raise ConnectionResetError from error
        self._connection.flush_soon()

    async def writable(self) -> None:
        """Wait until the socket's buffer and the flow control windows have room."""
        await self._connection.writer.drain()
        while self._window() <= 0:
            self._connection.window_opened.clear()
            await self._connection.window_opened.wait()

    async def write(self, data: bytes) -> None:
        """Send a part of the body."""
        rest = memoryview(data)
        while rest:
            await self.writable()
            size = min(self._window(), self._h2.max_outbound_frame_size)
            try:
                self._h2.send_data(self._id, bytes(rest[:size]))
            except ProtocolError as error:
                raise ConnectionResetError from error
            rest = rest[size:]
            if rest:
                self._connection.flush()  # `drain` sees only what has been written
                await self._connection.pacer.bulk_step()
            else:
                self._connection.flush_soon()

    def finish(self, trailers: Headers = ()) -> None:
        """End the response, and tell a client that is still sending to stop (section 8.1)."""
        with suppress(ProtocolError):
            if trailers:
                self._h2.send_headers(self._id, trailers, end_stream=True)
            else:
                self._h2.end_stream(self._id)
            if not self._has_ended:
                self._h2.reset_stream(self._id)
        self._connection.flush_soon()

    async def disconnected(self) -> NoReturn:
        """Wait forever: the connection cancels the task of a stream that ends."""
        await asyncio.Future[None]()
        raise ConnectionResetError

    def _window(self) -> int:
        try:
            return self._h2.local_flow_control_window(self._id)
        except ProtocolError as error:
            raise ConnectionResetError from error
