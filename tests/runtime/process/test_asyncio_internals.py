"""These tests fail if a release of Python changes the private attributes that the library uses."""

import asyncio
import signal
import socket
import subprocess
import sys
from contextlib import suppress
from functools import partial

import pytest

from paxos.runtime._process.asyncio_internals import interrupt_count
from paxos.runtime._sockets.dial import READ_BYTES

COMPARE_LOOP_DESCRIPTORS = """
import asyncio, os
from paxos.runtime._process.asyncio_internals import descriptors_of

def open_descriptors():
    return {number for number in range(128) if os.path.lexists(f"/proc/self/fd/{number}")}

before = open_descriptors()
loop = asyncio.new_event_loop()
assert set(descriptors_of(loop)) == open_descriptors() - before
loop.close()
assert descriptors_of(loop) == []
"""


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_all_descriptors_of_an_event_loop_are_found():
    """This needs its own process, in which no other thread or finalizer opens descriptors."""
    subprocess.run([sys.executable, "-c", COMPARE_LOOP_DESCRIPTORS], timeout=120, check=True)


def test_the_interrupts_of_asyncio_run_are_counted():
    counts = []

    async def interrupt():
        handler = signal.getsignal(signal.SIGINT)
        counts.append(interrupt_count(handler))
        signal.raise_signal(signal.SIGINT)
        counts.append(interrupt_count(handler))

    previous = signal.signal(signal.SIGINT, signal.default_int_handler)  # CI may ignore SIGINT
    try:
        with (
            suppress(KeyboardInterrupt),
            asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner,
        ):
            runner.run(interrupt())
    finally:
        signal.signal(signal.SIGINT, previous)
    assert counts == [0, 1]


@pytest.mark.parametrize("handler", [signal.SIG_DFL, signal.default_int_handler, partial(print)])
def test_other_signal_handlers_have_no_interrupt_count(handler):
    assert interrupt_count(handler) is None


def test_limit_reads_sets_the_read_size_of_a_socket_transport():
    async def read_size():
        one, other = socket.socketpair()
        with other:
            loop = asyncio.get_running_loop()
            transport, _ = await loop.create_connection(asyncio.Protocol, sock=one)
            size = transport.max_size
            transport.abort()
            await asyncio.sleep(0)  # let it close its socket
        return size

    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        assert runner.run(read_size()) > READ_BYTES
