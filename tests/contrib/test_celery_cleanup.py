"""A cleanup that fails during an outage continues in the background."""

import threading
import time
from types import SimpleNamespace

import pytest

from paxos import FaultError
from paxos.contrib.celery import _client

pytestmark = pytest.mark.long


def test_each_cleanup_backs_off_exponentially_up_to_a_limit(paxos_cluster, monkeypatch):
    client = _client.SharedClient(paxos_cluster, is_owner=False)
    delays = []
    done = threading.Semaphore(0)

    def sleep(seconds):
        if threading.current_thread() is client._cleaner:
            delays.append(seconds)
        else:  # a client of an earlier test
            time.sleep(seconds)

    def fail_until_seventh_delay():
        if len(delays) < 7:
            raise FaultError("no quorum")
        done.release()

    monkeypatch.setattr(_client, "time", SimpleNamespace(sleep=sleep, monotonic=time.monotonic))
    for _ in range(2):
        delays.clear()
        client.clean_up(fail_until_seventh_delay)
        assert done.acquire(timeout=60)
        assert delays == [1, 2, 4, 8, 10, 10, 10]
