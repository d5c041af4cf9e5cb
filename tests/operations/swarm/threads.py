"""Threads that take turns with the event loop, so that they depend on no real time."""

import asyncio
import os
import sqlite3
import threading
import time
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import copy_context
from queue import SimpleQueue
from unittest.mock import patch


class _Thread(threading.Thread):
    def __init__(self, call):
        super().__init__(daemon=True)
        self.requests = SimpleQueue()
        """Each coroutine that it waits for, with a future for the result. None ends them."""

        self.outcome = Future()
        self._call = call
        self._variables = copy_context()

    def run(self):
        with _errors_to(self.outcome):
            self.outcome.set_result(self._variables.run(self._call))
        self.requests.put(None)


class ImmediateThread:
    """Has ended by the time that it has started."""

    def __init__(self, target, **_options):
        self.start = target

    def join(self, _timeout):
        pass

    def is_alive(self):
        return False


class PausingThread(threading.Thread):
    """Runs only while the event loop waits in `resume`."""

    def __init__(self, call):
        super().__init__(daemon=True)
        self._call = call
        self._variables = copy_context()
        self._loop = asyncio.get_running_loop()
        self._resumptions = SimpleQueue()
        self._pauses = SimpleQueue()
        self.start()

    def run(self):
        asyncio._set_running_loop(self._loop)  # a simulated crash can strike in a commit
        self._resumptions.get()
        try:
            self._variables.run(self._call)
        finally:
            self._pauses.put(None)

    def pause(self, seconds):
        """Call this on the thread."""
        self._pauses.put(seconds)
        if error := self._resumptions.get():
            raise error

    def resume(self, error=None):
        """Return the length of its next pause, or None if it has ended."""
        self._resumptions.put(error)
        return self._pauses.get()


@contextmanager
def _errors_to(future):
    try:
        yield
    except BaseException as error:  # noqa: BLE001 - the other thread raises it
        future.set_exception(error)


async def to_thread(function, *arguments, **options):
    """Like `asyncio.to_thread`, but the loop runs only while the thread waits for it."""
    thread = _Thread(lambda: function(*arguments, **options))
    thread.start()
    for coroutine, reply in iter(thread.requests.get, None):
        with _errors_to(reply):
            reply.set_result(await coroutine)
    thread.join()
    return thread.outcome.result()


def run_coroutine_threadsafe(coroutine, _loop=None):
    reply = Future()
    threading.current_thread().requests.put((coroutine, reply))
    return reply


async def beside_the_nodes(program, meanwhile):
    """Run a blocking program, and await `meanwhile(name)` before each `open` and `connect`."""

    def interleaved(function, name):
        def call(*arguments, **options):
            if isinstance(threading.current_thread(), _Thread):
                run_coroutine_threadsafe(meanwhile(name)).result()
            return function(*arguments, **options)

        return call

    class Connection(sqlite3.Connection):
        __init__ = interleaved(sqlite3.Connection.__init__, "connect")

    def sleep(seconds):
        run_coroutine_threadsafe(asyncio.sleep(seconds)).result()

    with (
        patch.object(os, "open", interleaved(os.open, "open")),
        patch.object(sqlite3, "Connection", Connection),
        patch.object(time, "sleep", sleep),
    ):
        return await to_thread(program)
