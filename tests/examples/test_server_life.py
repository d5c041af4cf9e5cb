"""The manual's web programs, under its command lines, through each event in a server's life.

Every event happens with a quorum and without one, while a customer writes. Only ports are added to
the commands, so each server has its default timeouts.
"""

import json
import os
import signal
import sys
import time
from collections.abc import Callable
from typing import NamedTuple

import pytest

from blocking.test_uwsgi import UWSGI
from docs.manual import blocks_of, commands_in
from examples.nodes import ROOT
from examples.web_hosts import web_host
from support.hosts import poll

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")


def from_manual(start, page="objects/web-frameworks.md"):
    """Return the first command of a page that starts like this."""
    blocks = [block for found in blocks_of(ROOT / "docs" / page).values() for block in found]
    return next(line for block in blocks for line in commands_in(block) if line.startswith(start))


# The programs.


def store_order(host, item):
    status, body = host.request("POST", "/orders", f"item={item}")
    number = json.loads(body)["number"] if status == 200 else None
    return status, (f"/orders/{number}", {"item": item})


def queue_order(host, item):
    status, body = host.request("POST", f"/orders?item={item}")
    number = json.loads(body) if status == 200 else None
    return status, (f"/orders/{number}", True)


def set_stock(host, item):
    status, _ = host.request("PUT", f"/stock/{item}?count=1")
    return status, (f"/stock/{item}", 1)


WRITES = {
    "shop/app.py": queue_order,
    "fastapi_stock.py": set_stock,
    "flask_shop.py": store_order,
    "django_shop.py": store_order,
}


# How each server is told to replace workers, to reload, and to stop.


def replace_workers(host, number=signal.SIGTERM):
    """End the worker that runs the node, if one does, and another."""
    workers = host.workers()
    holders = workers & host.holders()
    ending = {*holders, min(workers - holders)}
    for pid in ending:
        os.kill(pid, number)
    poll(lambda: len(host.workers() - workers) >= len(ending) and not ending & host.processes())


def replace_uwsgi_workers(host):
    replace_workers(host, signal.SIGHUP)


def hang_up(host):
    old = host.workers()
    os.kill(host.master, signal.SIGHUP)
    poll(lambda: not old & host.processes() and len(host.workers()) == len(old))


def hang_up_uvicorn(host):
    """Repeat a reload that was abandoned because a worker took five seconds to boot."""

    def has_reloaded():
        nonlocal sent
        if host.log.count("aborting the restart") == sent:
            if sent == 5:
                pytest.skip("this host is too busy to boot a worker within uvicorn's time limit")
            os.kill(host.master, signal.SIGHUP)
            sent += 1
        return not old & host.processes() and host.log.count("Received SIGHUP") == sent

    old = host.workers()
    sent = 0
    poll(has_reloaded)


def replace_master(host):
    old, master = host.processes(), host.master
    os.kill(master, signal.SIGUSR2)
    poll(lambda: len(host.processes() - old) == len(old))
    os.kill(master, signal.SIGTERM)
    poll(lambda: not old & host.processes())


def save_file(host):
    def has_reloaded():
        if old & host.processes():
            host.program.touch()  # again, because a reloader may not watch yet
        return host.workers() and not old & host.processes()

    old = host.workers()
    poll(has_reloaded)


def terminate(host):
    os.kill(host.master, signal.SIGTERM)


def press_ctrl_c(host):
    host.server.send(signal.SIGINT)


class Server(NamedTuple):
    program: str
    command: str
    recycle: Callable = replace_workers
    reload: Callable = hang_up
    stop: Callable = terminate


GUNICORN = " --bind 127.0.0.1:8000 --no-control-socket"
UVICORN = " --port 8000"


def uwsgi_command():
    program = f"{UWSGI} --binary-path {sys.executable}"  # or a reload leaves the environment
    command = from_manual("NODE=A uwsgi").replace(" uwsgi ", f" {program} ")
    return command.replace(" :8000", " 127.0.0.1:8000")


SERVERS = {
    "uvicorn": Server(
        "shop/app.py",
        from_manual("NODE=A uvicorn", "start/tutorial.md") + UVICORN,
        reload=hang_up_uvicorn,
    ),
    "uvicorn-client": Server(
        "fastapi_stock.py", from_manual("uvicorn") + UVICORN, reload=hang_up_uvicorn
    ),
    "gunicorn": Server("flask_shop.py", from_manual("NODE=A gunicorn") + GUNICORN),
    "gunicorn-preload": Server(
        "flask_shop.py",
        from_manual("NODE=A gunicorn") + GUNICORN + " --preload",
        reload=replace_master,
    ),
    "gunicorn-client": Server(
        "django_shop.py", from_manual("gunicorn --preload") + GUNICORN, reload=replace_master
    ),
    "uwsgi": Server("flask_shop.py", uwsgi_command(), recycle=replace_uwsgi_workers),
    # A development server has one worker, and replaces it only when a file changes.
    "flask": Server(
        "flask_shop.py",
        from_manual("NODE=A flask") + " --port 8000",
        save_file,
        save_file,
        press_ctrl_c,
    ),
    "django": Server(
        "django_shop.py",
        from_manual("python django_shop.py") + " 8000",
        save_file,
        save_file,
        press_ctrl_c,
    ),
}


# The events.


def start(host, _):
    host.start()


def recycle(host, server):
    server.recycle(host)


def reload(host, server):
    old = host.processes()
    server.reload(host)
    assert not old & host.holders(), "the node still runs the old code"


def stop_and_start(host, server):
    server.stop(host)
    poll(lambda: not host.processes(), timeout=25)
    host.server.leader.wait()
    assert not host.has_node or host.has_node_stopped_cleanly()
    host.start()


@pytest.mark.long
@pytest.mark.parametrize("has_quorum", [True, False], ids=["quorum", "outage"])
@pytest.mark.parametrize("name", SERVERS)
def test_an_event_costs_only_requests(tmp_path, name, has_quorum):
    if name == "uwsgi" and UWSGI is None:
        pytest.skip("uWSGI is not installed")
    server = SERVERS[name]
    with web_host(tmp_path, server.program, server.command, WRITES[server.program]) as opened:
        host, customer = opened
        if not host.has_node:
            host.start_nodes("A")
        if has_quorum:
            host.start_nodes("B", "C")
        for event in start, recycle, stop_and_start, reload:
            print(time.strftime("%X"), event.__name__)  # noqa: T201 - pytest shows it if the test fails
            if not has_quorum:
                host.kill_nodes("B", "C")
            event(host, server)
            if host.has_node:
                poll(host.has_booted)
            if not has_quorum:
                customer.wait_for(503)
                assert host.readiness() == 503
                # Only a first start needs C. With B alone, a quorum needs the node of this host.
                host.start_nodes(*("BC" if event is start else "B"))
            poll(lambda: host.readiness() == 200)
            customer.wait_for(200)
            if host.has_node:
                poll(lambda: len(host.holders()) == 1)
        customer.close()
        customer.check_writes()
        assert "WORKER TIMEOUT" not in host.log
        errors = [status for status in customer.statuses if status not in {0, 200, 503}]
        if server.stop is press_ctrl_c:  # at each of its three exits, it cuts off a request
            assert len(errors) <= 3
        else:
            assert errors == []
            assert "Traceback" not in host.log
