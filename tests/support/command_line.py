"""Run commands of `paxos` in this process, and read what they print."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from paxos.cli import main
from paxos.objects import with_objects
from paxos.runtime import read_cluster_file, serve, serve_log
from paxos.state_machine._classes.key_values import KeyValues

Capture = pytest.CaptureFixture[str]
Run = Callable[..., Coroutine[Any, Any, int]]


def told(capture: Capture) -> dict[str, Any]:
    answer: dict[str, Any] = json.loads(capture.readouterr().out)
    return answer


@asynccontextmanager
async def serving(cluster: Path, names: str) -> AsyncGenerator[Run]:
    """Run these nodes on this loop. Yields a function that runs a command line against them."""
    read = read_cluster_file(cluster)
    async with AsyncExitStack() as nodes:
        for directory in (cluster.parent / name for name in names):
            node = (
                serve_log(read, directory, with_objects(KeyValues))
                if read.is_log
                else serve(read, directory)
            )
            await nodes.enter_async_context(node)
        yield lambda *words: asyncio.to_thread(main, [*words, "--cluster", str(cluster)])


def told_error(capture: Capture) -> str:
    out, err = capture.readouterr()
    answer = json.loads(out[out.index("{") :])
    assert answer["ok"] is False
    assert answer["error"] in err
    return str(answer["error"])
