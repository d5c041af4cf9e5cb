"""HTTP/1.1 connections, over `h11`."""

import asyncio
from contextlib import suppress
from typing import NoReturn

import h11

from paxos_etcd.errors import EtcdError
from paxos_etcd.exchange import READ_BYTES, Exchange, Handler, Headers
from paxos_etcd.gateway import send_error

LINGER_TIMEOUT = 2.0


class Http1Connection:
    """One connection, which serves one request at a time."""

    def __init__(
        self, handler: Handler, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.http = h11.Connection(h11.SERVER)
        self.reader = reader
        self.writer = writer
        self._handler = handler

    async def serve(self, received: bytes) -> None:
        """Answer requests until the connection ends. `received` has been read already."""
        self.http.receive_data(received)
        while True:
            try:
                request = await self.next_event()
            except EtcdError as error:
                unparsed_request = Http1Exchange(self, method=b"", target=b"", headers={})
                await send_error(unparsed_request, error)
                break
            if not isinstance(request, h11.Request):
                return
            headers = dict(request.headers)
            await self._handler(Http1Exchange(self, request.method, request.target, headers))
            # The connection can be reused only if both the request and the response are complete.
            if self.http.states != {h11.CLIENT: h11.DONE, h11.SERVER: h11.DONE}:
                break
            self.http.start_next_cycle()
        # In these states, the client may still be sending.
        if self.http.their_state in (h11.ERROR, h11.SEND_BODY):
            await self._linger()

    async def next_event(self) -> object:
        """Return the next part of a request. Raises `EtcdError` if it is not valid HTTP."""
        try:
            while (event := self.http.next_event()) is h11.NEED_DATA:
                if self.http.they_are_waiting_for_100_continue:
                    proceed = h11.InformationalResponse(status_code=100, headers=[])
                    self.writer.write(self.http.send(proceed))
                self.http.receive_data(await self.reader.read(READ_BYTES))
        except h11.RemoteProtocolError as error:
            raise EtcdError(f"malformed HTTP request: {error}") from error
        return event

    async def _linger(self) -> None:
        """Discard input for a while. Closing with unread data is a reset, which loses the reply."""
        if self.writer.can_write_eof() and not self.writer.is_closing():
            self.writer.write_eof()
        with suppress(TimeoutError):
            async with asyncio.timeout(LINGER_TIMEOUT):
                while await self.reader.read(READ_BYTES):
                    pass


class Http1Exchange(Exchange):
    """The current request of a connection."""

    def __init__(
        self, connection: Http1Connection, method: bytes, target: bytes, headers: dict[bytes, bytes]
    ) -> None:
        super().__init__(method, target, headers)
        self._connection = connection
        self._unsent = b""

    async def read(self) -> bytes:
        """Return the next part of the body."""
        event = await self._connection.next_event()
        return bytes(event.data) if isinstance(event, h11.Data) else b""

    def start(self, status: int, headers: Headers) -> None:
        """Begin the response. Its head leaves together with the first part of its body."""
        self.has_started = True
        self._unsent = self._encode(h11.Response(status_code=status, headers=list(headers)))

    async def writable(self) -> None:
        """Wait until the socket's buffer has room."""
        await self._connection.writer.drain()

    async def write(self, data: bytes) -> None:
        """Send a part of the body. Without a content length, it is one chunk."""
        self._send(h11.Data(data))
        await self.writable()

    def finish(self, trailers: Headers = ()) -> None:
        """End the response."""
        self._send(h11.EndOfMessage())

    async def disconnected(self) -> NoReturn:
        """Raise `ConnectionError` when the client disconnects. Pipelined requests are kept."""
        http = self._connection.http
        while len(http.trailing_data[0]) < READ_BYTES:
            data = await self._connection.reader.read(READ_BYTES)
            if not data:
                break
            http.receive_data(data)
        raise ConnectionResetError

    def _send(self, event: h11.Event) -> None:
        if self._connection.writer.is_closing():
            raise ConnectionResetError
        data = self._unsent + self._encode(event)
        self._unsent = b""
        if data:
            self._connection.writer.write(data)

    def _encode(self, event: h11.Event) -> bytes:
        try:
            return self._connection.http.send(event) or b""
        except h11.LocalProtocolError as error:
            raise ConnectionAbortedError from error
