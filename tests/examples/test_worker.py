"""The worker of examples/worker.py, with a real node and real signals."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from examples.nodes import ROOT
from paxos import blocking
from support.hosts import Hosts

PROGRAM = ROOT / "examples" / "worker.py"
PAGE = ROOT / "docs/objects/queues.md"
Start = Callable[..., subprocess.Popen[str]]

MAIL_SERVER = """
import asyncio, os, signal, sys
import worker

async def send_mail(address, text):
    print(text, flush=True)
    if text == "kills":
        os.kill(os.getpid(), signal.SIGKILL)
    if text == "bounces":
        raise ConnectionRefusedError
    if text == "hangs":
        await asyncio.Event().wait()
    if text == "terminates":
        os.kill(os.getpid(), signal.SIGTERM)
        await asyncio.sleep(0.2)
        print("finished", flush=True)

worker.send_mail = send_mail
"""
WORK_UNTIL_SIGTERM = """
import logging
from paxos.objects import FaultError, connect

async def main():
    async with connect() as cluster:
        await work(cluster.queue[tuple[str, str]]("jobs"), send_mail)

asyncio.run(main())
"""
WORK_IN_A_THREAD = """
import os, signal, threading
from paxos import blocking

stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopping.set())
with blocking.connect() as cluster:
    while not stopping.is_set():
        try:
            with cluster.queue[tuple[str, str]]("jobs").take(timeout=1) as (address, text):
                print(text, flush=True)
                os.kill(os.getpid(), signal.SIGTERM)
                print("finished", flush=True)
        except TimeoutError:
            continue
"""


def test_the_page_shows_the_whole_program() -> None:
    _, code = PROGRAM.read_text().split('"""\n\n', 1)
    assert f"```python\n{code}```" in PAGE.read_text()


@pytest.fixture
def service(tmp_path: Path) -> Iterator[tuple[blocking.ObjectCluster, Start]]:
    """Run a node. Yield a client, and a function that starts a worker."""
    with Hosts.of(tmp_path, "A") as hosts, ExitStack() as stack:
        url = f"paxos://{hosts.settings.nodes['A']}/shop"

        def start(code: str = MAIL_SERVER + "asyncio.run(worker.main())") -> subprocess.Popen[str]:
            process = subprocess.Popen(
                [sys.executable, "-c", code],
                cwd=tmp_path,
                env=os.environ | {"PAXOS_CLUSTER": url, "PYTHONPATH": str(PROGRAM.parent)},
                text=True,
                stdout=subprocess.PIPE,
                preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # noqa: PLW1509 - a background shell ignores it
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        hosts.start("A")
        yield stack.enter_context(blocking.connect(url, timeout=60)), start


@pytest.mark.long
def test_a_job_that_kills_its_workers_is_dead_lettered(
    service: tuple[blocking.ObjectCluster, Start],
) -> None:
    cluster, start = service
    jobs = cluster.queue[tuple[str, str]]("jobs")
    for text in ("kills", "arrives", "bounces"):
        jobs.put(("ann", text))
    output = []
    for _ in range(3):
        worker = start()
        output += worker.communicate(timeout=120)[0].splitlines()
        assert worker.returncode == -signal.SIGKILL
    survivor, failed = start(), []
    for _ in range(2):
        with cluster.queue[tuple[str, str]]("jobs-failed").take(timeout=120) as (_, text):
            failed.append(text)
    assert sorted(failed) == ["bounces", "kills"]
    assert jobs.stats() == blocking.QueueStats(0, 0, 0)
    survivor.terminate()
    output += survivor.communicate(timeout=60)[0].splitlines()
    assert survivor.returncode == -signal.SIGTERM
    assert sorted(output) == ["arrives", *["bounces"] * 3, *["kills"] * 3]


@pytest.mark.long
def test_a_graceful_shutdown_uses_up_no_attempt(
    service: tuple[blocking.ObjectCluster, Start],
) -> None:
    cluster, start = service
    jobs = cluster.queue[tuple[str, str]]("jobs")
    jobs.put(("ann", "hangs"))
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGTERM):
        worker = start()
        assert worker.stdout.readline() == "hangs\n"
        worker.send_signal(number)
        assert worker.wait(60) == -number
    assert [job.attempts for job in jobs.jobs()] == [0]


@pytest.mark.long
@pytest.mark.parametrize("uses_asyncio", [True, False])
def test_a_worker_can_finish_its_job_on_sigterm(
    service: tuple[blocking.ObjectCluster, Start], uses_asyncio: bool
) -> None:
    cluster, start = service
    jobs = cluster.queue[tuple[str, str]]("jobs")
    jobs.put(("ann", "terminates"))
    jobs.put(("bob", "arrives"))
    (recipe,) = [code for code in PAGE.read_text().split("```") if "async def work(" in code]
    with_asyncio = MAIL_SERVER + recipe.removeprefix("python") + WORK_UNTIL_SIGTERM
    worker = start(with_asyncio if uses_asyncio else WORK_IN_A_THREAD)
    assert worker.communicate(timeout=120)[0].split() == ["terminates", "finished"]
    assert (worker.returncode, jobs.copy()) == (0, [("bob", "arrives")])
    assert jobs.stats() == blocking.QueueStats(1, 0, 0)
