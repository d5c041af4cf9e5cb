"""A `KeyboardInterrupt` at every line of entering and leaving a block, in both APIs."""

from __future__ import annotations

import asyncio
import atexit
import gc
import sys
import threading
from collections.abc import Callable, Generator, Iterator
from contextlib import aclosing, closing, contextmanager
from itertools import count
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import paxos
from paxos import blocking, objects
from paxos.objects._client.thread_fences import pass_fences_to_threads
from paxos.runtime import Cluster
from runtime.log_loopback import log_loopback

# An interrupt can always come between the creation of a coroutine and its first use.
pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")]

TRACED = tuple(str(Path(paxos.__file__).with_name(name)) for name in ("objects", "blocking"))
KINDS = ["lock", "lead", "take", "watch"]


class Interrupt:
    """Raises `KeyboardInterrupt` before the nth line of the library that this thread runs."""

    def __init__(self, line: int) -> None:
        self.name = f"run {line}"
        self.place = ""
        self.is_done = False
        """Whether the program has finished the work in its block."""

        self._left = line

    @contextmanager
    def armed(self) -> Generator[None]:
        before = sys.gettrace()
        sys.settrace(self._trace)
        try:
            yield
        finally:
            sys.settrace(before)

    def _trace(self, frame: FrameType, event: str, argument: Any) -> Any:
        if self.place or not frame.f_code.co_filename.startswith(TRACED):
            return None
        if event == "exception" and argument[0] is GeneratorExit:
            frame.f_trace_lines = False  # Python ignores errors in the finalizer of a generator
        self._left -= event == "line"
        if self._left < 0:
            self.place = f"{frame.f_code.co_qualname}, line {frame.f_lineno}"
            raise KeyboardInterrupt
        return self._trace


def at_every_line(program: Callable[[Interrupt], None]) -> Iterator[Interrupt]:
    """Run the program once for each line, and yield after each run."""
    for line in count():
        interrupt, was_raised = Interrupt(line), False
        try:
            program(interrupt)
        except KeyboardInterrupt:
            was_raised = True
        assert was_raised == bool(interrupt.place), interrupt.place
        yield interrupt
        gc.collect(0)  # or `all_tasks` would visit the finished tasks of all earlier runs
        if not was_raised:
            assert line > 20
            print(f"{line} lines")  # noqa: T201 - the size of the sweep
            return


@pytest.fixture(autouse=True)
def collect_garbage():
    """Finalize interrupted coroutines here, so that their warnings do not fail a later test.

    An earlier collection could run in the constructor of a named tuple. That has no builtins, so a
    warning raises `KeyError` there.
    """
    gc.disable()
    yield
    gc.enable()
    gc.collect()


@pytest.fixture
def node(tmp_path: Path) -> Generator[tuple[Cluster, blocking.ObjectCluster]]:
    with (
        log_loopback(tmp_path, "A") as log,
        blocking.join(log.cluster, "A", data_dir=log.data_dir("A")) as joined,
    ):
        yield log.cluster, joined


def check_nothing_is_left(joined: blocking.ObjectCluster, kind: str, run: Interrupt) -> None:
    assert joined.contenders(run.name) == [], run.place
    if kind == "take" and not run.is_done:
        assert joined.queue[int](run.name).copy() == [7], run.place


def client_threads() -> int:
    return sum(thread.name == "paxos client" for thread in threading.enumerate())


@pytest.mark.parametrize("kind", KINDS)
def test_an_interrupted_thread_leaves_nothing_behind(kind: str, node: tuple[Cluster, Any]) -> None:
    settings, joined = node
    threads = client_threads()

    def program(run: Interrupt) -> None:
        joined.queue[int](run.name).put(7)
        with blocking.connect(settings) as cluster:
            hits = cluster.counter("hits")
            blocks: dict[str, Any] = {
                "lock": cluster.lock(run.name),
                "lead": cluster.election(run.name).lead(),
                "take": cluster.queue[int](run.name).take(),
                "watch": closing(hits.watch()),
            }
            with run.armed(), blocks[kind] as value:
                for _ in range(2 if kind == "watch" else 0):  # the first value, and a change
                    hits.add()
                    next(value)
                run.is_done = True

    for run in at_every_line(program):
        check_nothing_is_left(joined, kind, run)
        assert client_threads() == threads, run.place


@pytest.mark.parametrize("kind", KINDS)
def test_an_interrupted_task_leaves_nothing_behind(kind: str, node: tuple[Cluster, Any]) -> None:
    settings, joined = node

    async def main(run: Interrupt) -> None:
        async with objects.connect(settings) as cluster:
            hits = cluster.counter("hits")
            blocks: dict[str, Any] = {
                "lock": cluster.lock(run.name),
                "lead": cluster.election(run.name).lead(),
                "take": cluster.queue[int](run.name).take(),
                "watch": aclosing(hits.watch()),
            }
            with run.armed():
                async with blocks[kind] as value:
                    for _ in range(2 if kind == "watch" else 0):
                        await hits.add()
                        await anext(value)
                    run.is_done = True

    def program(run: Interrupt) -> None:
        joined.queue[int](run.name).put(7)
        with asyncio.Runner() as runner:
            loop = runner.get_loop()
            try:
                runner.run(main(run))
            finally:
                runner.close()
                assert asyncio.all_tasks(loop) == set(), run.place

    for run in at_every_line(program):
        check_nothing_is_left(joined, kind, run)


@pytest.mark.small_segments
@pytest.mark.parametrize("how", ["connect", "join"])
@pytest.mark.parametrize("api", [blocking, objects], ids=["blocking", "asyncio"])
def test_a_cluster_is_closed_by_the_time_the_process_exits(
    api: Any, how: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node that is left behind would keep its port and data directory from the next run."""
    at_exit: dict[Callable[[], None], None] = {}
    monkeypatch.setattr(atexit, "register", at_exit.setdefault)
    monkeypatch.setattr(atexit, "unregister", lambda function: at_exit.pop(function, None))
    threads = client_threads()
    pass_fences_to_threads()  # as after any lock: an interrupt can then hit each start of a thread

    def opened() -> Any:
        if how == "connect":
            return api.connect(log.cluster)
        return api.join(log.cluster, "A", data_dir=log.data_dir("A"))

    async def main(run: Interrupt) -> None:
        with run.armed():
            async with opened():
                pass

    def program(run: Interrupt) -> None:
        if api is objects:
            asyncio.run(main(run))
        else:
            with run.armed(), opened():
                pass

    with log_loopback(tmp_path, "A") as log:
        for run in at_every_line(program):
            for function in [*at_exit]:
                function()
            assert client_threads() == threads, run.place
            print(run.place)  # noqa: T201 - a store that stays locked fails only the next run
