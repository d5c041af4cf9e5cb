"""With `machine` in the cluster file, the manual's procedures work for a class, as written."""

import sys
from dataclasses import replace

import pytest

from paxos.cli import main
from runtime.loopback import free_addresses
from support.hosts import ADMIN, Hosts

APP = """
from paxos.state_machine import TypedStateMachine, command

class Shop(TypedStateMachine):
    sold: int = 0

    @command
    def sell(self) -> int:
        self.sold += 1
        return self.sold
"""

MACHINE = 'machine = "app.py:Shop"\n'
NODES = 'cluster = "shop"\nmode = "log"\nnodes.A.address = "127.0.0.1:1"\n'


@pytest.mark.parametrize("name", ["beside_the_file.py:Shop", "beside_the_file:Shop"])
def test_the_class_is_relative_to_the_cluster_file(name, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("sys.path", list(sys.path))
    (tmp_path / "beside_the_file.py").write_text(APP)
    (tmp_path / "cluster.toml").write_text(f'machine = "{name}"\n{NODES}')
    assert main(["call", "--cluster", str(tmp_path / "cluster.toml")]) == 0
    assert capsys.readouterr().out == "command sell() -> int\n"


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (NODES, 'write machine = "app.py:CLASS"'),
        (f"{NODES}[limits]\n{MACHINE}", "Move it to the top"),
        (MACHINE + NODES.replace("log", "decision"), "machine requires log mode"),
        (f'machine = "Shop"\n{NODES}', "does not name a class"),
    ],
)
def test_a_mistake_in_the_file_gets_its_reason(text, reason, tmp_path, capsys):
    (tmp_path / "cluster.toml").write_text(text)
    assert main(["call", "--cluster", str(tmp_path / "cluster.toml")]) == 1
    assert reason in capsys.readouterr().err


@pytest.mark.long
def test_a_node_is_added_and_the_cluster_restored(tmp_path):
    def refusal_without_class(node):
        hosts.path(node, "bare.toml").write_text(str(replace(hosts.settings, top="")))
        refusal = hosts.refusal(f"paxos node --node {node} --cluster bare.toml", node)
        assert "KeyValues" not in refusal
        return refusal

    with Hosts.of(tmp_path, "A") as hosts, free_addresses(1) as (address,):
        hosts.configure(replace(hosts.settings, top=MACHINE))
        for host in (ADMIN, "A", "D"):
            hosts.path(host, "app.py").write_text(APP)
        hosts.start_all()
        assert hosts.run("paxos call sell") == "1\n"

        hosts.configure(hosts.settings.with_joiner("D", address))
        assert MACHINE.strip() in refusal_without_class("D")
        hosts.start("D")
        hosts.run("paxos members --add D --timeout 60")
        hosts.remove("A")
        assert "Trying app.py:Shop" in hosts.run("paxos try-deploy shop-D", "D")

        hosts.path(ADMIN, "app.py").unlink()  # none of the following needs it
        hosts.restore_as("shop2")
        assert MACHINE.strip() in refusal_without_class("D")
        hosts.start_all()
        assert hosts.run("paxos state sold") == "1\n"
        hosts.path("D", "app.py").unlink()
        hosts.run("paxos backup --data-dir shop-D old.backup", "D")
