"""Stops `paxos node` on SIGTERM or SIGINT, even while a sync blocks its event loop."""

import asyncio
import os
import signal
import socket
import threading
from collections.abc import Generator
from contextlib import contextmanager

from paxos.cli._shell.logs import log
from paxos.cli._shell.output import FAILED
from paxos.runtime._driver.disk_thread import DiskThread
from paxos.runtime._driver.loop import DISK_TIMEOUT
from paxos.runtime._process.background_output import finish_output

SIGNALS = signal.SIGTERM, signal.SIGINT

POLL_INTERVAL = 0.1
"""Seconds between checks for a hung sync, once a signal has arrived."""


@contextmanager
def stop_on_signal(stop: asyncio.Event, disk: DiskThread) -> Generator[None]:
    """Set `stop` on a signal. After that, exit the process if a sync hangs on the event loop.

    A thread that waits for a disk runs no signal handlers. So the main thread blocks the signals.
    The kernel then delivers them to another thread, and a watcher reads them from the wakeup fd.
    """
    loop = asyncio.get_running_loop()
    ended = threading.Event()
    reader, writer = socket.socketpair()

    def watch() -> None:
        while received := reader.recv(1):  # each byte is the number of a signal
            if received[0] in SIGNALS:
                loop.call_soon_threadsafe(stop.set)
                break
        # The node is stopping. A sync that hangs would keep it from ever finishing.
        while not ended.wait(POLL_INTERVAL):
            error = disk.inline_hang(DISK_TIMEOUT)
            if error:
                log.error("%s", error)
                finish_output()
                os._exit(FAILED)  # as safe as a crash

    for number in SIGNALS:
        loop.add_signal_handler(number, stop.set)
    writer.setblocking(False)
    watcher = threading.Thread(target=watch, name="paxos signals", daemon=True)
    watcher.start()
    previous_wakeup_fd = signal.set_wakeup_fd(writer.fileno())
    already_blocked = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    try:
        yield
    finally:
        # Restoring the whole mask would leave them blocked if two nodes stop out of order.
        signal.pthread_sigmask(signal.SIG_UNBLOCK, set(SIGNALS) - already_blocked)
        signal.set_wakeup_fd(previous_wakeup_fd)
        ended.set()
        writer.close()
        watcher.join()
        reader.close()
