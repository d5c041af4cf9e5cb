"""Workflows on three nodes and two prefork workers, while the leader and a worker are killed.

`CELERY_FAULT_TASKS=20000` runs the full size. Pass `-s` to see the figures.
"""

import itertools
import json
import os
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
from celery import chain, chord, group

from contrib.test_celery_workers import TIMEOUT, Deployment, running, wait_until

__all__ = ["running"]

pytestmark = pytest.mark.long

TASKS = int(os.environ.get("CELERY_FAULT_TASKS", "300"))
SIZE = 10
"""The number of tasks in each workflow."""

KILL_PERIOD = 3
EXPIRES = 600
"""Longer than any workflow may take. The test shortens the TTLs afterward."""


def run_workflow(deployment, number):
    app = deployment.app
    labels = [f"{number}.{index}" for index in range(SIZE)]
    starts = [deployment.task("traced", number + n, label) for n, label in enumerate(labels)]
    steps = [deployment.task("traced", label) for label in labels]
    results = [number + index + 1 for index in range(SIZE)]
    match number % 4:
        case 0:
            workflow = chain(starts[0], *steps[1:])
            expected = number + SIZE
        case 1:
            workflow = group(starts, app=app)
            expected = results
        case 2:
            workflow = chord(starts[:-1], steps[-1], app=app)
            expected = sum(results[:-1]) + 1
        case _:  # a worker sends this chord, so it may be sent twice
            workflow = starts[0] | chord(steps[1:-1], steps[-1], app=app)
            expected = (SIZE - 2) * (number + 2) + 1
    assert workflow.delay().get(TIMEOUT) == expected, number
    return labels


def kill_until(deployment, done):
    """Replace the older worker and restart the leader, again and again. Return how often."""
    wait_until((deployment.directory / "runs").exists)
    for count in itertools.count(1):
        deployment.shop.kill(deployment.workers.pop(next(iter(deployment.workers))))
        leader = deployment.leader()
        deployment.shop.kill(deployment.nodes[leader])
        deployment.start_nodes(leader)
        name = f"replacement{count}@test"
        deployment.start_worker(name, "prefork")
        deployment.wait_for(name, "ready.")
        if done.wait(KILL_PERIOD):
            break
    return count


def stored_items(deployment):
    """Return the sizes of the objects that hold anything about tasks."""
    routing = ("celery:bindings", "celery:queues", "celery:temporary-queues")
    return {
        info.name: info.size
        for info in deployment.cluster.list_objects()
        if info.name.startswith("celery:chord:")
        or (info.size and info.name not in routing and ".pidbox" not in info.name)
    }


def report(deployment, moment):
    pids = ",".join(str(node.pid) for node in deployment.nodes.values())
    command = ["ps", "-o", "rss=", "-p", pids]
    memory = ", ".join(subprocess.check_output(command, text=True).split())
    print(f"{moment}: {memory} KiB, {stored_items(deployment)}")  # noqa: T201 - the figures


def test_every_workflow_completes_and_leaves_nothing_behind(tmp_path, running):
    deployment = Deployment(tmp_path, running, "ABC")
    lease = {"session_ttl": 4}
    settings = {"broker_transport_options": lease, "result_backend_transport_options": lease}
    deployment.environment["SETTINGS"] = json.dumps(settings | {"result_expires": EXPIRES})
    deployment.start_nodes("ABC")
    deployment.connect()
    deployment.start_worker("first@test", "prefork")
    deployment.start_workers("prefork")
    report(deployment, "at the start")

    done = threading.Event()
    with ThreadPoolExecutor(1 + 40) as threads:
        killing = threads.submit(kill_until, deployment, done)
        workflows = [threads.submit(run_workflow, deployment, n) for n in range(TASKS // SIZE)]
        wait(workflows)
        done.set()
    runs = (tmp_path / "runs").read_text().split()
    assert set(runs) == {label for workflow in workflows for label in workflow.result()}
    report(deployment, f"after {len(runs)} runs and {killing.result()} rounds of kills")

    results = deployment.cluster.dict[str, bytes]("celery:results")

    def hasten(key):
        if (results.ttl(key) or 0) > 1:  # a key without a TTL stays, and fails the test
            results.set_ttl(key, 1)

    def is_empty():
        with ThreadPoolExecutor(40) as threads:
            list(threads.map(hasten, results))
        return not stored_items(deployment)

    wait_until(is_empty)
    report(deployment, "after the results expired")
