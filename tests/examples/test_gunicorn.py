"""The services of docs/objects/web-frameworks.md, run by gunicorn under load."""

import json
import os
import re
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from examples.nodes import ROOT, free_ports
from paxos import blocking
from support.hosts import poll

TIMEOUT = 60
"""Seconds for any step. Only a bug makes it matter."""

WORKERS = 4


def code_on_the_page():
    page = (ROOT / "docs/objects/web-frameworks.md").read_text()
    section = page.partition("## Use FastAPI")[0]
    return re.findall(r"^```python\n(.*?)^```$", section, re.DOTALL | re.MULTILINE)


def test_the_page_quotes_the_example_programs():
    flask, django, _ = code_on_the_page()
    assert flask in (ROOT / "examples" / "flask_shop.py").read_text()
    assert django in (ROOT / "examples" / "django_shop.py").read_text()


@pytest.mark.long
def test_the_django_test_on_the_page_passes(tmp_path):
    _, _, test = code_on_the_page()
    (tmp_path / "test_shop.py").write_text(test)
    run = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "pytest_paxos", "--disable-plugin-autoload"],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT / "examples")},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "1 passed" in run.stdout, run.stdout + run.stderr


class Service:
    """A gunicorn master and its workers."""

    def __init__(self, shop, module, *options, preload=True, **environment):
        (self.port,) = free_ports(1)
        self._log = shop.directory / f"{self.port}.log"
        command = ["gunicorn", f"--workers={WORKERS}", f"--timeout={TIMEOUT}"]
        command += ["--preload"] if preload else []
        command += ["--no-control-socket", f"--pythonpath={ROOT / 'examples'}", *options]
        command += [f"--bind=127.0.0.1:{self.port}", f"{module}:app"]
        with self._log.open("w") as log:
            self.master = shop.start(command, environment, stderr=log)

    @property
    def log(self):
        return self._log.read_text()

    def wait_for(self, text, times):
        poll(lambda: self.log.count(text) >= times or self.master.poll() is not None)
        assert self.log.count(text) >= times, self.log

    def request(self, path, body=None):
        with closing(HTTPConnection("127.0.0.1", int(self.port), timeout=TIMEOUT)) as connection:
            headers = {"Content-Type": "application/x-www-form-urlencoded"}
            connection.request("POST" if body else "GET", path, body, headers)
            response = connection.getresponse()
            answer = response.read()
        if b"not loaded yet" in answer:  # this worker is still loading its mirror
            return self.request(path, body)
        assert response.status == 200, self.log
        return json.loads(answer)

    def reload(self):
        exited = self.log.count("Worker exiting")
        self.master.send_signal(signal.SIGHUP)
        self.wait_for("Worker exiting", exited + WORKERS)

    def stop(self):
        self.master.terminate()
        assert self.master.wait(TIMEOUT) == 0
        assert not re.search("Traceback|Exception ignored|was destroyed", self.log), self.log


class Shop:
    """A cluster file, the processes that use it, and the orders that they have acknowledged."""

    def __init__(self, directory, running, nodes):
        self.directory, self.running, self.orders = directory, running, []
        addresses = [f"127.0.0.1:{port}" for port in free_ports(len(nodes))]
        self.url = f"paxos://{','.join(addresses)}/shop"
        lines = [
            f'nodes.{node}.address = "{at}"' for node, at in zip(nodes, addresses, strict=True)
        ]
        text = "\n".join(['cluster = "shop"', 'mode = "log"', *lines])
        (directory / "cluster.toml").write_text(text)

    def start(self, command, environment, **options):
        """Run an installed script: USR2 does not work with `python -m gunicorn`."""
        process = subprocess.Popen(
            [Path(sys.executable).with_name(command[0]), *command[1:]],
            cwd=self.directory,
            env=os.environ | environment,
            start_new_session=True,
            **options,
        )
        self.running.enter_context(process)
        self.running.callback(self.kill, process)
        return process

    def kill(self, process):
        """Kill a process and its children, as the failure of their host would."""
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)

    @contextmanager
    def load(self, service):
        """Place orders before, during and after the block. Every request must succeed."""
        service.wait_for("Booting worker", WORKERS)
        stop = threading.Event()

        def order():
            while not stop.is_set():
                item = os.urandom(8).hex()
                self.orders.append((service.request("/orders", f"item={item}")["number"], item))

        def wait_for_orders():
            enough = len(self.orders) + 40
            poll(lambda: len(self.orders) >= enough or any(it.done() for it in customers))

        with ThreadPoolExecutor(WORKERS) as threads:
            customers = [threads.submit(order) for _ in range(WORKERS)]
            try:
                wait_for_orders()
                yield
                wait_for_orders()
            finally:
                stop.set()
        for customer in customers:
            customer.result()

    def check(self, service):
        """Every acknowledged order is stored, and no number was skipped or given twice."""
        assert sorted(number for number, _ in self.orders) == [*range(1, len(self.orders) + 1)]
        with blocking.connect(self.url, timeout=TIMEOUT) as cluster:
            assert cluster.dict[int, str]("orders").copy() == dict(self.orders)
        assert service.request("/orders/1") == {"item": dict(self.orders)[1]}


@pytest.fixture
def running():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def unshared_shop(tmp_path):
    """The Flask service with a plain `join`."""
    program = (ROOT / "examples" / "flask_shop.py").read_text()
    (tmp_path / "unshared_shop.py").write_text(program.replace(", shared=True", ""))


@pytest.mark.long
@pytest.mark.usefixtures("unshared_shop")
@pytest.mark.parametrize(
    ("module", "preload"), [("unshared_shop", True), ("flask_shop", True), ("flask_shop", False)]
)
def test_flask_with_embedded_nodes_survives_a_reload_and_a_crash(
    tmp_path, running, module, preload
):
    shop = Shop(tmp_path, running, "ABC")
    hosts = {node: Service(shop, module, preload=preload, NODE=node) for node in "ABC"}
    for host in hosts.values():
        host.wait_for("Booting worker", WORKERS)
    with blocking.connect(shop.url, timeout=TIMEOUT) as cluster:
        cluster.counter("order-numbers").get()  # wait for the bootstrap
    with shop.load(hosts["A"]):
        hosts["A"].reload()
    with blocking.connect(shop.url, timeout=TIMEOUT) as cluster:
        cluster.counter("order-numbers").get()  # this takes the client to the leader
        leader = cluster._wait(cluster._inner.client.status(timeout=TIMEOUT)).node_id
    crashed = hosts.pop(leader)
    survivor, other = hosts.values()
    with shop.load(survivor):
        shop.kill(crashed.master)
    shop.check(other)
    survivor.stop()
    other.stop()


@pytest.mark.long
def test_a_new_master_takes_over_a_shared_node_after_usr2(tmp_path, running):
    shop = Shop(tmp_path, running, "A")
    service = Service(shop, "flask_shop", NODE="A")
    with shop.load(service):
        service.master.send_signal(signal.SIGUSR2)
        service.wait_for("Booting worker", 2 * WORKERS)
        service.stop()
    shop.check(service)


@pytest.mark.long
@pytest.mark.parametrize(
    ("command", "environment", "runs_node"),
    [
        ("gunicorn --no-control-socket --bind=127.0.0.1:{} flask_shop:app", {}, True),
        ("flask --app flask_shop run --no-reload --port {}", {}, True),
        ("flask --app flask_shop run --port {}", {"FLASK_RUN_RELOAD": "0"}, False),
    ],
)
def test_flask_in_debug_mode_without_a_reloader_is_ready_only_with_its_node(
    tmp_path, running, command, environment, runs_node
):
    def readiness():
        with suppress(ConnectionError), closing(HTTPConnection("127.0.0.1", int(port))) as http:
            http.request("GET", "/readyz")
            return http.getresponse().read()

    shop = Shop(tmp_path, running, "A")
    (port,) = free_ports(1)
    debug = {"FLASK_DEBUG": "1", "NODE": "A", "PAXOS_CLUSTER": "cluster.toml"}
    path = {"PYTHONPATH": str(ROOT / "examples")}
    shop.start(command.format(port).split(), debug | path | environment)
    expected = b"ok" if runs_node else b"no node: pass --no-reload"
    poll(lambda: readiness() == expected)
    assert (tmp_path / "shop-A").exists() == runs_node


@pytest.mark.long
def test_recycled_workers_pass_on_a_shared_node(tmp_path, running):
    shop = Shop(tmp_path, running, "A")
    service = Service(shop, "flask_shop", "--max-requests=15", preload=False, NODE="A")
    with shop.load(service):
        service.wait_for("Worker exiting", WORKERS + 1)
    shop.check(service)
    service.stop()


@pytest.mark.long
@pytest.mark.usefixtures("unshared_shop")
def test_a_master_with_its_own_node_keeps_serving_after_usr2(tmp_path, running):
    shop = Shop(tmp_path, running, "A")
    service = Service(shop, "unshared_shop", NODE="A")
    with shop.load(service):
        service.master.send_signal(signal.SIGUSR2)
        service.wait_for("another process has this store open", 1)
    shop.check(service)


@pytest.mark.long
@pytest.mark.parametrize(("module", "workers"), [("django_shop", "sync"), ("flask_shop", "gevent")])
def test_a_client_survives_a_reload_and_an_upgrade(tmp_path, running, module, workers):
    shop = Shop(tmp_path, running, "A")
    shop.start(["paxos", "node", "--node", "A"], {})
    service = Service(shop, module, f"--worker-class={workers}", PAXOS_CLUSTER=shop.url)
    with shop.load(service):
        service.reload()
    with shop.load(service):
        service.master.send_signal(signal.SIGUSR2)
        service.wait_for("Booting worker", 3 * WORKERS)
        service.stop()
    shop.check(service)
