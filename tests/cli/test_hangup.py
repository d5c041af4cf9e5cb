"""SIGHUP stops a node only if its terminal was closed."""

import os
import pty
import signal
import subprocess
import sys

import pytest

from support.hosts import TIMEOUT, Hosts, poll

pytestmark = pytest.mark.long

IN_TERMINAL = """
import fcntl, sys, termios
from paxos.cli import main

fcntl.ioctl(0, termios.TIOCSCTTY, 0)
sys.exit(main(["node", "--node", "A"]))
"""


@pytest.fixture(autouse=True)
def without_nohup():
    previous = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGHUP, previous)


def hang_up(hosts, node):
    warnings = hosts.log_of(node).count("SIGHUP")
    hosts.processes[node].send_signal(signal.SIGHUP)
    poll(lambda: hosts.log_of(node).count("SIGHUP") > warnings)


def test_a_node_logs_sighup_during_its_bootstrap_and_afterward(tmp_path):
    with Hosts.of(tmp_path, "AB") as hosts:
        hosts.start("A")
        assert hosts.has_started("A", hosts.settings.nodes["A"])
        hang_up(hosts, "A")
        hosts.start_all()
        hang_up(hosts, "A")
        hosts.check()


def test_a_node_stops_cleanly_once_its_terminal_is_closed(tmp_path):
    window, terminal = pty.openpty()
    with Hosts.of(tmp_path, "A") as hosts, hosts.path("A", "log").open("w") as log:
        hosts.processes["A"] = subprocess.Popen(
            [sys.executable, "-c", IN_TERMINAL],
            cwd=hosts.path("A"),
            stdin=terminal,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
        os.close(terminal)
        hosts.wait_until_healthy()
        hang_up(hosts, "A")
        assert hosts.try_write(hosts.cluster, TIMEOUT)
        os.close(window)
        assert hosts.wait_for_exit("A") == 0
