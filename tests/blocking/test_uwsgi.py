"""Under uWSGI, no thread of the library runs when the master forks, unless Python is told."""

import http.client
import os
import shutil
import signal
import socket
import subprocess
import sys
import sysconfig
import threading
from contextlib import contextmanager, nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

import paxos
from paxos import MisuseError, blocking
from paxos.runtime._process.forks import UWSGI_HOOKS, expects_unsafe_forks
from runtime.loopback import free_addresses

UWSGI = shutil.which("pyuwsgi", path=Path(sys.executable).parent)
"""uWSGI as a wheel. The builds of Debian and conda-forge embed an older Python."""

APP = """from paxos import blocking
cluster = blocking.{opening}
hits = cluster.counter("hits")
lock = cluster.lock("a")
def application(environ, start_response):
    start_response("200 OK", [])
    with lock:
        return [b"%d" % hits.add()]"""

needs_uwsgi = pytest.mark.skipif(UWSGI is None, reason="uWSGI is not installed")


@pytest.fixture
def file(tmp_path):
    with free_addresses(1) as (address,):
        path = tmp_path / "cluster.toml"
        path.write_text(f'cluster = "shop"\nmode = "log"\nnodes.A.address = "{address}"\n')
        yield path


def pretend_uwsgi(monkeypatch, *, worker=0, master=1, processes=4, threads=1, hooks=None):
    """Install the module that uWSGI provides. Building uWSGI needs a C compiler."""
    module = SimpleNamespace(
        worker_id=lambda: worker,
        mule_id=lambda: 0,
        masterpid=lambda: master,
        numproc=processes,
        has_threads=threads,
        opt={} if hooks is None else {UWSGI_HOOKS: hooks},
    )
    monkeypatch.setitem(sys.modules, "uwsgi", module)


@pytest.mark.parametrize(
    ("settings", "is_unsafe"),
    [
        ({}, True),
        ({"processes": 1}, True),
        ({"master": 0}, True),
        ({"hooks": b"false"}, True),
        ({"hooks": True, "threads": 0}, True),
        ({"master": 0, "processes": 1}, False),
        ({"worker": 1}, False),
        ({"hooks": True}, False),
        ({"hooks": b"true"}, False),
    ],
)
def test_only_a_process_that_will_fork_without_hooks_is_unsafe(monkeypatch, settings, is_unsafe):
    pretend_uwsgi(monkeypatch, **settings)
    assert expects_unsafe_forks() is is_unsafe


def test_join_is_refused_in_an_unsafe_master(monkeypatch, file):
    pretend_uwsgi(monkeypatch)
    with pytest.raises(MisuseError, match=UWSGI_HOOKS):
        blocking.join(file, "A")
    assert not (file.parent / "shop-A").exists()


def test_connect_starts_its_thread_on_the_first_call_in_an_unsafe_master(monkeypatch, file, caplog):
    def loop_threads():
        return {thread for thread in threading.enumerate() if thread.name == "paxos client"}

    with blocking.join(file, "A"):
        pretend_uwsgi(monkeypatch)
        before = loop_threads()  # those of earlier tests may still end
        blocking.connect(file).close()
        with blocking.connect(file) as cluster:
            hits = cluster.counter("hits")
            assert loop_threads() <= before
            assert hits.add() == 1
        assert loop_threads() <= before
    assert UWSGI_HOOKS in caplog.text


@contextmanager
def serving(directory, opening, options):
    (directory / "app.py").write_text(APP.format(opening=opening))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [UWSGI, "--need-app", "--enable-threads", "--module", "app", *options.split()]
        for path in (Path(paxos.__file__).parents[1], sysconfig.get_path("platlib")):
            command += ["--pythonpath", path]
        command += ["--http-socket", f"fd://{listener.fileno()}"]
        with subprocess.Popen(
            command, cwd=directory, pass_fds=[listener.fileno()], start_new_session=True
        ) as master:
            try:
                yield listener.getsockname()
            finally:
                os.killpg(master.pid, signal.SIGKILL)


RECYCLING = "--master --processes 2 --max-requests 1 --min-worker-lifetime 0"


@pytest.mark.long
@needs_uwsgi
@pytest.mark.parametrize(
    ("opening", "options"),
    [
        ("connect()", RECYCLING),
        ("connect()", "--processes 2"),
        ("join('cluster.toml', 'A')", f"{RECYCLING} --{UWSGI_HOOKS}"),
        ("join('cluster.toml', 'A')", "--master --lazy-apps"),
    ],
)
def test_workers_use_a_cluster_that_was_opened_on_import(file, opening, options):
    node = blocking.join(file, "A") if opening == "connect()" else nullcontext()
    with node, serving(file.parent, opening, options) as (host, port):
        for expected in (b"1", b"2", b"3"):
            request = http.client.HTTPConnection(host, port, timeout=60)
            request.request("GET", "/")
            assert request.getresponse().read() == expected
            request.close()
