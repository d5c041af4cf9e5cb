"""The service of the tutorial, run by real web servers."""

import asyncio
import re
import shutil
import subprocess
import sys
import textwrap

import pytest

from docs.manual import blocks_of, commands_in
from examples import shop_faults
from examples.nodes import HOST, ROOT, free_ports
from examples.shop_hosts import SHOP, gunicorn, shop_hosts, uvicorn
from paxos import blocking
from paxos.runtime import LogClient, read_cluster_file
from paxos.state_machine import TypedStateMachine, command, query
from support.hosts import ENVIRONMENT, TIMEOUT, poll

TUTORIAL = (ROOT / "docs/start/tutorial.md").read_text()
VISITS, *QUOTES = re.findall(r"^```python\n(.*?)^```$", TUTORIAL, re.DOTALL | re.MULTILINE)
BLOCKS = blocks_of(ROOT / "docs/start/tutorial.md")

needs_proc = pytest.mark.skipif(sys.platform != "linux", reason="it finds workers in /proc")

CLINIC = """
from paxos.state_machine import TypedStateMachine, command, query

class Clinic(TypedStateMachine):
    visits: list[str]

    @command
    def visit(self, note: str) -> None:
        self.visits = [*self.visits, note]

    @query
    def history(self) -> list[str]:
        return self.visits
"""


class Clinic(TypedStateMachine):
    """The client's side of `CLINIC`."""

    @command
    def visit(self, note: str) -> None: ...

    @query
    def history(self) -> list[str]: ...


def test_the_tutorial_quotes_the_program():
    program = (SHOP / "app.py").read_text()
    assert QUOTES
    assert [quote for quote in QUOTES if textwrap.indent(quote, "    ") not in program] == []


@pytest.mark.long
def test_the_tests_of_the_example_pass():
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-pno:cacheprovider"]
    run = subprocess.run(command, cwd=SHOP, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stdout + run.stderr


@pytest.mark.long
@needs_proc
@pytest.mark.parametrize("server", [uvicorn, gunicorn])
def test_nothing_is_lost_in_kills_and_reloads(tmp_path, server):
    shop_faults.run(tmp_path, server, seconds=0)


def run_in(directory, command):
    """Run a command of the tutorial, and return what it prints."""
    run = subprocess.run(
        ["/bin/bash", "-c", f"{command} 2>&1"],
        cwd=directory,
        env=ENVIRONMENT,
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
    )
    assert run.returncode == 0, run.stdout
    return run.stdout


def output_in(block):
    return "".join(line for line in block.splitlines(keepends=True) if not line.startswith("$ "))


@pytest.mark.long
def test_the_first_steps_print_what_the_tutorial_shows(tmp_path):
    _, visits, _, orders = BLOCKS["Start on a laptop"]
    (stock,) = BLOCKS["Take a lock"]
    with shop_hosts(tmp_path, "A") as (laptop,):
        (laptop.directory / "visits.py").write_text(VISITS)
        printed = "".join(run_in(laptop.directory, line) for line in commands_in(visits))
        assert [line for line in output_in(visits).splitlines() if line not in printed] == []
        assert re.findall(r"(?m)^\d+$", printed) == ["1", "2"]

        laptop.start(uvicorn, "--workers=2")
        laptop.wait_until_ready()
        order, show = commands_in(orders)
        number, shipped = output_in(orders).splitlines(keepends=True)
        for line, shown in [(order, number), (*commands_in(stock), output_in(stock))]:
            path = re.search(r"'localhost:8000(.*)'", line)[1]
            assert laptop.request("POST", path) == (200, int(shown))
        poll(lambda: laptop.request("GET", "/orders/1") == (200, True))
        assert run_in(laptop.directory, show) == shipped


@pytest.mark.long
def test_the_tutorial_goes_to_three_empty_hosts_with_a_secret(tmp_path):
    settings, secret, init, _, status = BLOCKS["Run it on a real cluster"]
    for number, port in enumerate(free_ports(3), 1):
        settings = settings.replace(f"10.0.0.{number}:7000", f"{HOST}:{port}")
    laptop = tmp_path / "laptop"
    laptop.mkdir()
    (laptop / "cluster.toml").write_text(settings)
    run_in(laptop, *commands_in(secret))
    with shop_hosts(tmp_path, "ABC") as hosts:
        for host in hosts:
            (host.directory / "cluster.toml").write_text(settings)
            shutil.copy(laptop / "shop.secret", host.directory)
        assert run_in(hosts[0].directory, *commands_in(init)).split() == output_in(init).split()
        for host in hosts:
            host.start(uvicorn, "--workers=2")
        for host in hosts:
            host.wait_until_ready()
        (check,) = commands_in(status)
        assert "leads" in run_in(laptop, f"until {check}; do sleep 1; done")

        first, second, _ = hosts
        poll(lambda: first.request("POST", "/stock/bolt?count=0") == (200, 0))
        first.kill()
        poll(lambda: second.request("POST", "/orders?item=bolt")[0] == 200)


@pytest.mark.long
def test_the_data_survives_a_reload_of_the_code(tmp_path):
    with shop_hosts(tmp_path, "A") as (host,):
        host.start(uvicorn, "--reload")
        host.wait_until_ready()
        assert host.request("POST", "/stock/bolt?count=3") == (200, 3)
        program = host.directory / "app.py"
        edited = program.read_text().replace('return "ok"', 'return "edited"')

        def has_reloaded():
            if "Reloading" not in host.log:  # the watcher may not have looked at the file yet
                program.write_text(edited)
            return host.request("GET", "/readyz") == (200, "edited")

        poll(has_reloaded)
        assert host.request("POST", "/stock/bolt?count=3") == (200, 6)


@pytest.mark.long
def test_a_refused_class_stops_a_rolling_deploy_at_the_first_host(tmp_path):
    notes = [f"visit {number}" for number in range(10)]
    with shop_hosts(tmp_path, "ABC") as hosts:
        for host in hosts:
            program = host.directory / "app.py"
            with_class = program.read_text().replace("shared=True", "shared=True, machine=Clinic")
            program.write_text(f"from clinic import Clinic\n{with_class}")
            (host.directory / "clinic.py").write_text(CLINIC)
            host.start(uvicorn, "--workers=2")
        first = hosts[0]

        def deploy(code):
            first.stop()
            (first.directory / "clinic.py").write_text(code)
            first.start(uvicorn, "--workers=2")

        def has_failed_twice():
            assert not first.is_ready()
            return first.log.count("node A cannot run") >= 2

        with blocking.connect(first.directory / "cluster.toml", timeout=TIMEOUT) as cluster:
            for note in notes:
                cluster.call(Clinic.visit.call(note), timeout=TIMEOUT)
            poll(lambda: history_on(first) == notes)
            deploy(CLINIC.replace("visits", "notes"))  # a rename that is not declared
            poll(has_failed_twice, 3 * TIMEOUT)
            poll(lambda: first.request("POST", "/orders?item=bolt")[0] == 200)
            assert first.request("GET", "/readyz")[0] == 503
            deploy(CLINIC)
            first.wait_until_ready()
            assert history_on(first) == notes


def history_on(host):
    async def ask():
        settings = read_cluster_file(host.directory / "cluster.toml")
        async with LogClient(settings, node_id=host.node, pinned=True) as client:
            return await client.ask(Clinic.history.call(), stale=True, timeout=TIMEOUT)

    return asyncio.run(ask())
