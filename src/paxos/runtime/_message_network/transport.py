"""Runs a `Stream` on an event loop, as an asyncio transport."""

import asyncio
import errno
import os
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from typing import Any, Final, cast

from paxos._engine.replication.streams import NO_ID, WINDOW_PACKETS, Stream
from paxos._wire.packets import Packet
from paxos.runtime._config.network import SENDER, STREAM_IDS, WRITE_FROM_THREAD

MAX_QUEUED_PACKETS: Final = 4 * WINDOW_PACKETS
"""How many packets may wait in a mailbox for a busy event loop. Any more are lost."""

HIGH_WATER_BYTES: Final = 64 << 10
"""The default size of a write buffer above which a protocol is paused, as in asyncio."""


class Mailbox[T]:
    """Passes items from any thread to the current event loop, in batches."""

    def __init__(self, handle: Callable[[list[T]], None]) -> None:
        self._handle = handle
        self._loop = asyncio.get_running_loop()
        self._context = copy_context()
        self._items = deque[T]()
        self._is_scheduled = False

    def put(self, item: T) -> None:
        """Queue an item, unless the mailbox is full."""
        if len(self._items) >= MAX_QUEUED_PACKETS:
            return
        self._items.append(item)
        if self._is_scheduled:
            return
        self._is_scheduled = True
        if self._is_on_loop():  # waking it would cost three system calls
            self._loop.call_soon(self._drain, context=self._context)
        else:
            with suppress(RuntimeError):  # the loop has closed
                self._loop.call_soon_threadsafe(self._drain, context=self._context)

    def _is_on_loop(self) -> bool:
        try:
            return asyncio.get_running_loop() is self._loop
        except RuntimeError:
            return False

    def _drain(self) -> None:
        self._is_scheduled = False  # first, so that an item that comes now schedules another call
        batch = [self._items.popleft() for _ in range(len(self._items))]
        self._handle(batch)


class MessageTransport(asyncio.Transport):
    """One end of a connection on a `MessageNetwork`."""

    def __init__(
        self,
        peer: str,
        stream: Stream,
        send: Callable[[str, Packet], None],
        forget: Callable[[], object],
        *,
        thread_safe: bool,
    ) -> None:
        """`forget` is called when the connection has ended."""
        super().__init__({SENDER: peer})
        self.peer = peer
        self._loop = asyncio.get_running_loop()
        self.mailbox = Mailbox(self.receive)
        self.accepted: asyncio.Future[None] = self._loop.create_future()
        """Completes once the peer has answered."""

        self._stream = stream
        self._send = send
        self._is_send_thread_safe = thread_safe
        self._forget = forget
        self._protocol = asyncio.Protocol()
        self._high_water = HIGH_WATER_BYTES
        self._is_reading = True
        self._is_full = False
        self._has_ended = False
        self._start_timer()

    def attach(self, protocol: asyncio.BaseProtocol) -> None:
        """Hand the connection to its protocol."""
        self._protocol = cast("asyncio.Protocol", protocol)
        protocol.connection_made(self)

    def receive(self, packets: list[Packet]) -> None:
        """Handle packets, and pass the bytes that are now in order to the protocol."""
        if self._has_ended:
            return
        for packet in packets:
            self._stream.receive(packet)
        if not self.accepted.done() and self._stream.peer_id != NO_ID:
            self.accepted.set_result(None)
        data = self._stream.read() if self._is_reading else b""
        try:
            if data:
                self._protocol.data_received(data)
        except Exception:
            self.abort()  # as asyncio does, because the protocol has missed part of the stream
            raise
        self.perform()

    def perform(self) -> None:
        """Send the stream's packets, and update the timer and the protocol."""
        stream = self._stream
        for packet in stream.take_packets():
            self._send(self.peer, packet)
        if stream.is_closed:
            self._end(None)
            return
        if stream.tick_interval < self._timer_interval:
            self._timer.cancel()
            self._start_timer()
        if self._is_full and not stream.unsent_bytes:
            self._is_full = False
            self._protocol.resume_writing()
        elif not self._is_full and stream.unsent_bytes > self._high_water:
            self._is_full = True
            self._protocol.pause_writing()

    def _write_from_thread(self, data: bytes) -> None:
        """Write without using the event loop, which the caller must keep blocked."""
        if self._has_ended:
            return
        self._stream.write(data)
        for packet in self._stream.take_packets():
            self._send(self.peer, packet)

    def _start_timer(self) -> None:
        self._timer_interval: float = self._stream.tick_interval
        self._timer: asyncio.TimerHandle = self._loop.call_later(self._timer_interval, self._tick)

    def _tick(self) -> None:
        self._stream.tick()
        self._start_timer()
        if self._stream.is_closed:
            self._end(TimeoutError(errno.ETIMEDOUT, os.strerror(errno.ETIMEDOUT)))
        self.perform()

    def _end(self, error: OSError | None) -> None:
        if self._has_ended:
            return
        self._has_ended = True
        self._timer.cancel()
        self._forget()
        self._loop.call_soon(self._protocol.connection_lost, error)
        self._protocol = asyncio.Protocol()  # so that no cycle keeps the buffers alive
        self.mailbox = Mailbox[Packet](lambda _packets: None)

    # The `asyncio.Transport` interface.

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == STREAM_IDS:
            return frozenset((self._stream.own_id, self._stream.peer_id))
        if name == WRITE_FROM_THREAD and self._is_send_thread_safe:
            return self._write_from_thread
        return super().get_extra_info(name, default)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self._has_ended:
            self._stream.write(data)
            self.perform()

    def close(self) -> None:
        self._stream.close()
        self.perform()

    abort = close

    def is_closing(self) -> bool:
        return self._has_ended

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        self._is_reading = True
        self._loop.call_soon(self.receive, list[Packet]())

    def get_write_buffer_size(self) -> int:
        return self._stream.unsent_bytes

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._high_water = HIGH_WATER_BYTES if high is None else high
