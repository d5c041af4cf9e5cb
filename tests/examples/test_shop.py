"""The service of the tutorial, run by real web servers."""

import asyncio
import re
import subprocess
import sys
import textwrap

import pytest

from examples import shop_faults
from examples.nodes import HOST, ROOT, free_ports
from examples.shop_hosts import SCRIPTS, SHOP, gunicorn, shop_hosts, uvicorn
from paxos import blocking
from paxos.runtime import LogClient, read_cluster_file
from paxos.state_machine import TypedStateMachine, command, query
from support.hosts import TIMEOUT, poll

TUTORIAL = (ROOT / "docs/start/tutorial.md").read_text()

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
    quotes = re.findall(r"^```python\n(.*?)^```$", TUTORIAL, re.DOTALL | re.MULTILINE)
    assert quotes
    assert [quote for quote in quotes if quote not in program] == []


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


@pytest.mark.long
@pytest.mark.parametrize("keeps_address", [True, False])
def test_the_tutorial_takes_the_data_from_a_laptop_to_three_hosts(tmp_path, keeps_address):
    steps = TUTORIAL.partition("## Run it on a real cluster")[2]
    settings, _, commands = map(textwrap.dedent, re.findall(r"(?:^ {7}.*\n)+", steps, re.MULTILINE))
    ports = free_ports(4)
    for number in 1, 2, 3:
        settings = settings.replace(f"10.0.0.{number}:7000", f"{HOST}:{ports[number]}")
    with shop_hosts(tmp_path, "ABC") as hosts:
        first, *others = hosts
        on_laptop = (SHOP / "cluster.toml").read_text()
        port = ports[1 if keeps_address else 0]
        (first.directory / "cluster.toml").write_text(on_laptop.replace("7001", port))
        first.start(uvicorn, "--workers=2")
        first.wait_until_ready()
        assert first.request("POST", "/stock/bolt?count=3") == (200, 3)
        first.stop()

        for host in hosts:
            (host.directory / "cluster.toml").write_text(settings)
            host.start(uvicorn, "--workers=2")
        for host in others:
            poll(lambda: "not a member" in str(host.request("GET", "/readyz")))  # noqa: B023 - called at once
        for line in commands.splitlines():
            if line == "paxos status":
                for host in hosts:
                    host.wait_until_ready()
            else:
                arguments = [*line.split()[1:], f"--timeout={TIMEOUT}"]
                subprocess.run([SCRIPTS / "paxos", *arguments], cwd=first.directory, check=True)
        first.kill()
        with blocking.connect(first.directory / "cluster.toml", timeout=TIMEOUT) as cluster:
            assert cluster.dict[str, int]("stock").copy() == {"bolt": 3}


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
            deploy(CLINIC.replace("note]", "note][-3:]"))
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
