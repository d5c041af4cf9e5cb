"""The blocking API in processes that gevent or eventlet has patched."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from pathlib import Path

import pytest

from paxos import Quorums, blocking
from paxos.runtime import Cluster, write_cluster_file
from runtime.loopback import free_addresses

pytestmark = pytest.mark.long

# With httpx2 installed, the patch complains about an object in truststore, which dnspython imports.
PATCH_EVENTLET = """
import contextlib, eventlet, io
with contextlib.redirect_stderr(io.StringIO()):
    eventlet.monkey_patch()
"""

PATCHES = {
    "gevent": "from gevent import monkey; monkey.patch_all()",
    "eventlet": PATCH_EVENTLET,
}

WORKERS = {"gevent": "gevent", "eventlet": "sync"}
"""Current versions of gunicorn have no worker for eventlet. The application patches its process."""

PROGRAM = """
import contextlib, gc, logging, os, threading, time
from paxos import blocking

class Yields(logging.Handler):
    def emit(self, record):
        time.sleep(0.001)  # while it holds its lock, as a handler with a socket does
        messages.append(record.getMessage())

messages = []
logging.basicConfig(level=logging.INFO, handlers=[Yields()])

def chatter():
    while True:
        logging.info("busy")
        time.sleep(0.001)

def work():
    with cluster.lock("invoices") as held, cluster.queue[int]("jobs").take() as job:
        time.sleep(0.01)  # the others wait for the lock meanwhile
        cluster.counter("sum").add(job, holding=held)

threading.Thread(target=chatter, daemon=True).start()
with blocking.join("cluster.toml", "A") as cluster:
    workers = [threading.Thread(target=work) for _ in range(10)]
    for worker in workers:
        worker.start()
    for job in range(10):
        cluster.queue[int]("jobs").put(job)
    for worker in workers:
        worker.join()
    assert next(cluster.counter("sum").watch()) == 45

    inbox = cluster.queue[int]("inbox")
    handles = []
    def receive():
        handles.extend([cluster.receive([inbox]), cluster.acquire("ledger")])
    receiver = threading.Thread(target=receive)
    receiver.start()
    inbox.put(7)  # the waiting greenlet does not block this one
    receiver.join()
    handles[0].ack()
    handles[1].release()
    assert (inbox.jobs(), cluster.contenders("ledger")) == ([], [])

    lost = threading.Event()
    def on_lost():
        cluster.counter("losses").add()
        lost.set()
    with blocking.connect("cluster.toml") as client:
        with contextlib.suppress(blocking.LockLostError), client.lock("x", on_lost=on_lost):
            cluster.force_release(cluster.contenders("x")[0])
            lost.wait()
    assert cluster.counter("losses").get() == 1

    files = []
    for _ in range(10):
        with blocking.connect("cluster.toml") as client:
            client.counter("sum").get()
        gc.collect()
        files.append(len(os.listdir("/dev/fd")))
    assert files[-1] < files[0] + 5, files
assert {*messages} > {"busy"}
with blocking.join("cluster.toml", "A") as cluster:
    print(cluster.counter("sum").get())
"""

SLOW_HUB = """
import sys, time
from paxos.blocking import _green as green

green.HUB_TIMEOUT = float(sys.argv[1])
may_stop = green.unpatched("allocate_lock")()
may_stop.acquire()
stop_hub, sleep = green.stop_hub, time.sleep
events = []

def stop_hub_late():
    events.append("stopping")
    may_stop.acquire()
    stop_hub()
    events.append("stopped")

def count_polls(seconds):
    if events:
        events.append("poll")
    if events.count("poll") == 3:
        may_stop.release()
    sleep(seconds)

green.stop_hub, time.sleep = stop_hub_late, count_polls
thread = green.NativeThread(lambda: None, "test")
thread.start()
thread.join()
print("stopped" in events)
"""

BLOCKED_QUERY = """
from paxos.runtime._process.native_threads import unpatched
from paxos.sqlite._disk.timer import NativeTimer

query = unpatched("allocate_lock")()
query.acquire()
timer = NativeTimer(0.001, query.release)
print(query.acquire(timeout=60))
timer.stop()
"""

DJANGO_APP = """
import time
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse
from django.urls import path
from paxos import blocking

settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)
cluster = blocking.connect("cluster.toml")
cluster.dict[str, int]("alive").set("web", 1, ephemeral=True)

def index(request):
    with cluster.lock("invoices") as held:
        connection.cursor().execute("select 1")
        time.sleep(0.01)
        return HttpResponse(str(cluster.counter("hits").add(holding=held)))

urlpatterns = [path("", index)]
application = get_wsgi_application()
"""


@pytest.fixture
def cluster_file(tmp_path: Path) -> Generator[Path]:
    with free_addresses(1) as (address,):
        cluster = Cluster("shop", {"A": address}, Quorums.majority("A"), is_log=True)
        write_cluster_file(tmp_path / "cluster.toml", cluster)
        yield tmp_path / "cluster.toml"


@pytest.mark.parametrize("library", PATCHES)
def test_greenlets_share_a_node(library: str, cluster_file: Path) -> None:
    command = [sys.executable, "-W", "ignore", "-c", PATCHES[library] + PROGRAM]
    ran = subprocess.run(
        command, cwd=cluster_file.parent, capture_output=True, text=True, timeout=120, check=False
    )
    assert (ran.stdout, ran.stderr) == ("45\n", "")


@pytest.mark.parametrize("library", PATCHES)
def test_django_runs_under_gunicorn(library: str, cluster_file: Path) -> None:
    (cluster_file.parent / "app.py").write_text(PATCHES[library] + DJANGO_APP)

    def get(_: int) -> int:
        connection = HTTPConnection(*listener.getsockname(), timeout=120)
        try:
            connection.request("GET", "/")
            return int(connection.getresponse().read())
        finally:
            connection.close()

    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        blocking.join(cluster_file, "A") as node,
    ):
        command = [sys.executable, "-m", "gunicorn", "--no-control-socket", "-k", WORKERS[library]]
        command += ["-b", f"fd://{listener.fileno()}", "app"]
        with subprocess.Popen(
            command, cwd=cluster_file.parent, pass_fds=[listener.fileno()]
        ) as web:
            try:
                with ThreadPoolExecutor(10) as threads:
                    assert sorted(threads.map(get, range(30))) == [*range(1, 31)]
            finally:
                web.terminate()
        assert node.dict[str, int]("alive").copy() == {}


FORK_DURING_A_WAIT = """
import _thread, os, posix, threading, time
from paxos.blocking._green import Wakeup

wakeup, woken = Wakeup(), threading.Event()
def wait():
    wakeup.wait()
    woken.set()

_thread.start_new_thread(wait, ())
time.sleep(0)  # yields to the new greenlet
child = os.fork()
if not child:
    wakeup.set()
    os._exit(0 if woken.wait(60) else 1)
assert posix.waitpid(child, 0)[1] == 0  # unpatched, so no greenlet of the parent runs meanwhile
wakeup.set()
print(woken.wait(60))
"""


@pytest.mark.parametrize("library", PATCHES)
def test_a_greenlet_wakes_up_even_if_its_copy_in_a_forked_child_woke_first(library: str) -> None:
    command = [sys.executable, "-W", "ignore", "-c", PATCHES[library] + FORK_DURING_A_WAIT]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=180, check=False)
    assert (ran.stdout, ran.stderr) == ("True\n", "")


@pytest.mark.parametrize("library", PATCHES)
@pytest.mark.parametrize(("timeout", "has_stopped"), [(60, True), (0, False)])
def test_joining_a_thread_waits_for_its_hub_until_the_timeout(library, timeout, has_stopped):
    """A process can segfault if it exits while another thread's hub is running."""
    command = [sys.executable, "-W", "ignore", "-c", PATCHES[library] + SLOW_HUB, str(timeout)]
    assert subprocess.check_output(command, text=True, timeout=120) == f"{has_stopped}\n"


@pytest.mark.parametrize("library", PATCHES)
def test_the_timer_of_a_query_fires_while_its_thread_is_blocked(library):
    command = [sys.executable, "-W", "ignore", "-c", PATCHES[library] + BLOCKED_QUERY]
    assert subprocess.check_output(command, text=True, timeout=120) == "True\n"
