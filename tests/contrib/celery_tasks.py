"""The application that the workers of test_celery_workers.py run."""

import ctypes
import json
import os
import time
from pathlib import Path

from celery import Celery


def make_app(url):  # noqa: C901 - a flat list of tasks
    app = Celery("shop", broker=url, backend=url, set_as_current=False)
    app.conf.update(task_acks_late=True)
    app.conf.update(json.loads(os.environ.get("SETTINGS", "{}")))

    @app.task(name="add", shared=False)
    def add(x, y):
        return x + y

    @app.task(name="traced", shared=False)
    def traced(value, label):
        """Record this run, and return one more than the value, or than the sum of a list."""
        with Path("runs").open("a") as runs:
            runs.write(f"{label}\n")
        return 1 + (sum(value) if isinstance(value, list) else value)

    @app.task(name="hold_gil", shared=False)
    def hold_gil(seconds):
        traced(0, "hold_gil")
        ctypes.PyDLL(None).sleep(seconds)

    @app.task(name="total", shared=False)
    def total(numbers):
        return sum(numbers)

    @app.task(name="text", shared=False)
    def text(size):
        return "x" * size

    @app.task(name="flaky", bind=True, shared=False)
    def flaky(self):
        if self.request.retries < 2:
            raise self.retry(countdown=0.1)
        return self.request.retries

    @app.task(name="lateness", shared=False)
    def lateness(due):
        return time.time() - due

    @app.task(name="hang_once", bind=True, shared=False)
    def hang_once(self):
        """Name the worker in a file and hang, unless that file exists."""
        if not Path("hanging").exists():
            Path("hanging").write_text(self.request.hostname)
            time.sleep(3600)
        return self.request.hostname

    return app


app = make_app(os.environ.get("PAXOS_CLUSTER"))
