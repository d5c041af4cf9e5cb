"""The handlers of SIGTERM and SIGINT, within the test's own process and in virtual time."""

from __future__ import annotations

import asyncio
import io
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from threading import Thread
from typing import Any

import pytest

from objects.local import in_virtual_time, logged
from paxos.objects._client.signals import cancel_on_sigterm, observe_shutdown
from paxos.testing import run_in_virtual_time

EXIT_CODE = 143
"""What a shell reports for a process that SIGTERM has ended."""


@pytest.fixture(autouse=True)
def raised(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[tuple[int, object]]]:
    """Survive raised signals, as PID 1 of a container does. Record each with its handler."""
    signals: list[tuple[int, object]] = []

    def record(number: int) -> None:
        signals.append((number, signal.getsignal(number)))

    monkeypatch.setattr(signal, "raise_signal", record)
    on_sigterm = signal.signal(signal.SIGTERM, signal.SIG_DFL)
    on_sigint = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield signals
    signal.signal(signal.SIGTERM, on_sigterm)
    signal.signal(signal.SIGINT, on_sigint)


def deliver(number: int) -> None:
    """Call the handler of a signal, as the interpreter does."""
    handler: Any = signal.getsignal(number)
    handler(number, None)


class Program:
    """Tasks in blocks of `cancel_on_sigterm`. It records what happens to them, and when."""

    def __init__(self) -> None:
        self.events: list[tuple[str, float]] = []
        self.tasks: list[asyncio.Task[None]] = []

    def start(self, name: str, *, cleanup: float = 0, is_withdrawn: bool = False) -> None:
        self.tasks.append(asyncio.create_task(self._run(name, cleanup, is_withdrawn)))

    async def finish(self) -> list[tuple[str, float]]:
        await asyncio.gather(*self.tasks)
        return self.events

    async def _run(self, name: str, cleanup: float, is_withdrawn: bool) -> None:
        try:
            with cancel_on_sigterm():
                with suppress(asyncio.CancelledError):
                    await asyncio.sleep(10)
                self._record(f"{name} stops")
                if is_withdrawn:
                    asyncio.current_task().uncancel()
                await asyncio.sleep(cleanup)
        except SystemExit as end:
            self._record(f"exit {end.code}")

    def _record(self, event: str) -> None:
        self.events.append((event, round(asyncio.get_running_loop().time(), 1)))


# SIGTERM without a handler of the application.


@pytest.mark.parametrize("is_withdrawn", [False, True])
def test_sigterm_cancels_a_block_once_and_then_ends_the_process(
    is_withdrawn: bool, raised: list[tuple[int, object]]
) -> None:
    async def main() -> list[tuple[str, float]]:
        program = Program()
        program.start("a", cleanup=1, is_withdrawn=is_withdrawn)
        await asyncio.sleep(1)
        deliver(signal.SIGTERM)
        return await program.finish()

    assert run_in_virtual_time(main()) == [("a stops", 1), (f"exit {EXIT_CODE}", 2)]
    assert raised == [(signal.SIGTERM, signal.SIG_DFL)]


def test_sigterm_cancels_blocks_one_at_a_time_including_new_ones() -> None:
    async def main() -> list[tuple[str, float]]:
        program = Program()
        program.start("a", cleanup=0.98)
        program.start("b", cleanup=0.98)
        await asyncio.sleep(1)
        deliver(signal.SIGTERM)
        program.start("late")
        return await program.finish()

    stops = [("a stops", 1), ("b stops", 2), ("late stops", 3)]
    assert run_in_virtual_time(main()) == [*stops, (f"exit {EXIT_CODE}", 3)]


@pytest.mark.parametrize("is_new", [False, True])
def test_sigterm_spares_the_cleanup_of_a_block_that_the_program_cancels(is_new: bool) -> None:
    async def main() -> list[tuple[str, float]]:
        program = Program()
        program.start("a")
        if not is_new:
            program.start("b", cleanup=1)
        await asyncio.sleep(1)
        deliver(signal.SIGTERM)
        if is_new:
            program.start("b", cleanup=1)
        await program.tasks[0]
        program.tasks[1].cancel()
        return await program.finish()

    assert run_in_virtual_time(main()) == [("a stops", 1), ("b stops", 1), (f"exit {EXIT_CODE}", 2)]


def test_sigterm_cancels_a_block_that_has_survived_an_earlier_cancellation() -> None:
    async def main() -> float:
        asyncio.current_task().cancel()
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(1)
        with suppress(SystemExit), cancel_on_sigterm():
            deliver(signal.SIGTERM)
            await asyncio.sleep(10)
        return asyncio.get_running_loop().time()

    assert run_in_virtual_time(main()) == 0


@in_virtual_time
async def test_a_second_sigterm_ends_the_process_at_once() -> None:
    has_exited: list[bool] = []
    with suppress(SystemExit), cancel_on_sigterm():
        deliver(signal.SIGTERM)
        with pytest.raises(SystemExit):
            deliver(signal.SIGTERM)
        has_exited.append(True)
    assert has_exited


@in_virtual_time
async def test_sigterm_ends_the_process_at_once_if_the_task_of_the_block_is_gone() -> None:
    block = cancel_on_sigterm()

    async def enter() -> None:
        block.__enter__()

    await asyncio.create_task(enter())
    with pytest.raises(SystemExit):
        deliver(signal.SIGTERM)
    block.__exit__(None, None, None)


@pytest.mark.parametrize("has_signal", [False, True])
@in_virtual_time
async def test_an_error_is_logged_only_if_sigterm_would_hide_it(
    has_signal: bool, caplog: pytest.LogCaptureFixture
) -> None:
    with suppress(SystemExit if has_signal else KeyError), cancel_on_sigterm():
        if has_signal:
            deliver(signal.SIGTERM)
        raise KeyError
    message = "a program that was stopped by SIGTERM ended with an error"
    assert logged(caplog) == ([message] if has_signal else [])


class BrokenPipe:
    def flush(self) -> None:
        raise BrokenPipeError


def closed_stream() -> io.TextIOWrapper:
    stream = io.TextIOWrapper(io.BytesIO())
    stream.close()
    return stream


@pytest.mark.parametrize("make_stdout", [BrokenPipe, closed_stream, lambda: None])
def test_output_is_flushed_before_the_exit_even_if_a_stream_is_unusable(
    make_stdout: Callable[[], object],
) -> None:
    written = io.BytesIO()
    stderr = io.TextIOWrapper(written)

    async def main() -> None:
        with suppress(SystemExit), cancel_on_sigterm():
            deliver(signal.SIGTERM)
            stderr.write("goodbye")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "stdout", make_stdout())
        patch.setattr(sys, "stderr", stderr)
        run_in_virtual_time(main())
    assert written.getvalue() == b"goodbye"


# Telling a shutdown from a failure.


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_any_error_after_a_signal_counts_as_a_shutdown(number: int) -> None:
    calls = []
    signal.signal(number, lambda *arguments: calls.append(arguments))
    is_shutdown = observe_shutdown()
    assert not is_shutdown(KeyError())
    assert not is_shutdown(asyncio.CancelledError())
    deliver(number)
    assert is_shutdown(KeyError())
    assert calls == [(number, None)]


def test_only_a_cancellation_counts_if_the_signal_came_before_the_work() -> None:
    signal.signal(signal.SIGTERM, lambda *_: None)
    observe_shutdown()
    deliver(signal.SIGTERM)
    is_shutdown = observe_shutdown()
    assert is_shutdown(asyncio.CancelledError())
    assert not is_shutdown(KeyError())


def test_an_error_of_a_handler_that_uninstalls_itself_counts_even_after_an_earlier_signal() -> None:
    calls = []

    def exit_on_second_signal(number: int, _frame: object) -> None:
        calls.append(number)
        if len(calls) == 2:
            signal.signal(number, signal.SIG_DFL)
            sys.exit()

    signal.signal(signal.SIGTERM, exit_on_second_signal)
    observe_shutdown()
    deliver(signal.SIGTERM)
    is_shutdown = observe_shutdown()
    with pytest.raises(SystemExit) as exiting:
        deliver(signal.SIGTERM)
    wrapper = RuntimeError()
    wrapper.__cause__ = exiting.value
    assert is_shutdown(exiting.value)
    assert is_shutdown(wrapper)


def test_default_handlers_are_left_in_place() -> None:
    is_shutdown = observe_shutdown()
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
    assert is_shutdown(KeyboardInterrupt())


def test_a_handler_is_wrapped_only_once() -> None:
    signal.signal(signal.SIGTERM, lambda *_: None)
    observe_shutdown()
    wrapped = signal.getsignal(signal.SIGTERM)
    observe_shutdown()
    assert signal.getsignal(signal.SIGTERM) is wrapped


def test_another_thread_leaves_the_handlers_alone() -> None:
    def own(*_: object) -> None: ...

    signal.signal(signal.SIGTERM, own)
    results = []
    thread = Thread(target=lambda: results.append(observe_shutdown()(KeyError())))
    thread.start()
    thread.join()
    assert results == [False]
    assert signal.getsignal(signal.SIGTERM) is own


def test_ctrl_c_under_asyncio_run_counts_and_its_handler_is_removed_afterward() -> None:
    async def main() -> list[bool]:
        is_shutdown = observe_shutdown()
        before = is_shutdown(KeyError())
        deliver(signal.SIGINT)
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(1)
        return [before, is_shutdown(KeyError())]

    assert run_in_virtual_time(main()) == [False, True]
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler
