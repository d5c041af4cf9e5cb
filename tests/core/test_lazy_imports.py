"""Packages load their heavy exports on first use, which their users must not notice."""

import subprocess
import sys
from typing import get_type_hints

import pytest

from paxos._engine.events import Restore
from paxos.objects import ObjectCluster
from paxos.objects._client.reserve import EPHEMERAL_WRITES
from paxos.objects._leases.lease_client import PRIORITIES
from paxos.objects._leases.lease_driver import CHECKED_EARLIER
from paxos.objects._machine.machine import Objects

LAZY_PACKAGES = [
    "codec",
    "durable",
    "log",
    "objects",
    "runtime",
    "state_machine",
    "store",
]
SERVER_MODULES = {
    "paxos.codec._log",
    "paxos.durable.write_ahead_log",
    "paxos._engine.log_service",
    "paxos.log.proposer",
    "paxos.runtime._driver.disk_thread",
    "paxos.runtime._driver.loop",
    "paxos.runtime._server.log_server",
    "paxos.state_machine._replica.replica",
    "paxos.store._log_store",
}


def printed_by(program):
    """Run a program in a new interpreter, and return the words that it prints."""
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    return done.stdout.split()


def test_a_client_does_not_load_the_server():
    loaded = printed_by("import sys; from paxos.blocking import connect; print(*sys.modules)")
    assert SERVER_MODULES.isdisjoint(loaded)


def test_an_exit_handler_can_be_the_first_to_use_the_blocking_package():
    program = """
import atexit, threading, paxos.blocking
atexit.register(lambda: print(paxos.blocking.connect))
"""
    assert "connect" in printed_by(program)


@pytest.mark.long
def test_the_evidence_of_a_proof_or_a_search_does_not_depend_on_the_engine():
    program = """
import sys
from paxos.cli import main
for command in "prove --lemmas", "explore --nodes 1", "explore --kind log --nodes 1 --reads 1":
    assert main(command.split()) == 0
print(*sys.modules)
"""
    assert {"paxos._engine", "paxos.objects", "paxos.state_machine"}.isdisjoint(printed_by(program))


@pytest.mark.long
@pytest.mark.parametrize("package", LAZY_PACKAGES)
def test_every_export_is_listed_before_it_is_loaded(package):
    program = f"import paxos.{package} as it; print(*set(it.__all__) - set(dir(it)))"
    assert printed_by(program) == []


@pytest.mark.long
def test_a_submodule_is_an_attribute_of_its_package():
    program = "import paxos.runtime; print(paxos.runtime._server.__name__)"
    assert printed_by(program) == ["paxos.runtime._server"]


@pytest.mark.parametrize("name", sorted({*PRIORITIES, *CHECKED_EARLIER, *EPHEMERAL_WRITES}))
def test_a_command_that_a_client_names_without_inspecting_it_exists(name):
    assert getattr(Objects, name).kind == "command"


@pytest.mark.parametrize("annotated", [ObjectCluster.__init__, Restore, Restore.perform])
def test_an_annotation_that_names_a_class_of_the_server_can_be_evaluated(annotated):
    assert get_type_hints(annotated)
