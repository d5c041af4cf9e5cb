"""A mutant is a small subclass of a real class, and the test that its rule names notices it.

That test runs against the real code, with the mutant in place of every object of its class: see
`without_rule`.
"""

from __future__ import annotations

import ast
import inspect
import json
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from paxos.heartbeat import HeartbeatNode
from paxos.log.log_node import LogMachine
from paxos.log.reads import Reads
from paxos.proof.rules.breakage import UNBROKEN, DiskProxy, SendsEarly, WorldProxy
from paxos.proof.rules.mutants import LOG_MUTANTS, MUTANTS
from paxos.proof.rules.table import FILES, RULES
from paxos.proof.scenario.cluster import ClusterModel, Kind
from paxos.proof.sim.log.key_value import RecordMachine
from scenario import without_rule

ROOT = Path(__file__).parents[2]
# A `LogMachine` counts as a `Machine`.
REAL = {*without_rule.REAL, DiskProxy, Reads, RecordMachine, WorldProxy} - {LogMachine}
# Read during collection, because the tests of `--with` register more mutants when they run.
BUILT_IN = MUTANTS.keys() | LOG_MUTANTS.keys()
CLASSES = sorted(
    {each for mutants in (MUTANTS, LOG_MUTANTS) for m in mutants.values() for each in m.classes},
    key=lambda each: each.__name__,
)
MODULES = [import_module(f"paxos.proof.rules.{name}") for name in FILES]


def statements(of: ast.stmt) -> int:
    """The statements of a class, but for docstrings."""
    found = [node for node in ast.walk(of) if isinstance(node, ast.stmt)]
    return sum(not isinstance(getattr(node, "value", None), ast.Constant) for node in found)


def test_a_mutant_is_a_small_documented_subclass_of_one_real_class() -> None:
    assert [m for m in CLASSES if sum(issubclass(m, real) for real in REAL) != 1] == []
    written = [each for module in MODULES for each in ast.parse(inspect.getsource(module)).body]
    assert [each for each in written if statements(each) > 12] == []
    assert [m for m in CLASSES if not (m.__doc__ or "").endswith(".")] == []


def test_every_rule_has_a_mutant() -> None:
    assert {rule.id for rule in RULES} == BUILT_IN


def test_every_mutant_overrides_a_member_of_its_real_class() -> None:
    """Otherwise, a renamed method has silently turned the mutant into the real class."""
    inert = []
    for mutant in CLASSES:
        if issubclass(mutant, DiskProxy | WorldProxy | SendsEarly):
            continue  # these bases are not production classes
        members = [name for name in vars(mutant) if not name.startswith("__")]
        inherited = {name for base in mutant.__bases__ for name in dir(base)}
        if members and inherited.isdisjoint(members):
            inert.append(mutant)
    assert inert == []


def test_every_mutant_is_registered() -> None:
    written = {
        each
        for module in MODULES
        for name, each in vars(module).items()
        if inspect.isclass(each) and each.__module__ == module.__name__ and name[0] != "_"
    }
    assert written <= set(CLASSES)


@pytest.mark.parametrize("kind", list(Kind))
def test_a_mutant_node_differs_only_in_its_mutated_class(kind: Kind) -> None:
    """What does not derive from a mutant's real class is of that real class itself."""
    for rule in MUTANTS:
        cluster = ClusterModel(("A", "B", "C"), kind, breaks=rule)
        machine = cluster.start(cluster.identity("A"))
        node = machine.node
        inner = node.node if isinstance(node, HeartbeatNode) else node
        parts: list[object] = [machine, node, inner, inner.proposer, inner.acceptor, inner.learner]
        parts += [inner.quorums, inner.proposer.quorums]
        if isinstance(node, HeartbeatNode):
            parts += [node.heartbeats, node.heartbeats.timing, node.heartbeats.quorums]
        for part in parts:
            real = next(each for each in REAL if isinstance(part, each))
            assert type(part) is cluster.breakage.part(real), rule


def test_a_real_node_uses_its_disk_directly() -> None:
    disk = object()
    assert UNBROKEN.disk(disk) is disk


def test_a_node_without_a_storage_mutant_uses_its_disk_directly() -> None:
    disk = object()
    assert MUTANTS["vote-survives"].disk(disk) is disk
    assert isinstance(MUTANTS["saved-means-synced"].disk(disk), DiskProxy)


# The tests that catch them. -----------------------------------------------------------------


@pytest.mark.long
def test_the_test_of_a_rule_fails_exactly_when_the_rule_is_removed() -> None:
    command = [sys.executable, without_rule.__file__]
    run = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stdout + run.stderr
    verdicts: dict[str, str] = json.loads(run.stdout.splitlines()[-1])
    assert verdicts.pop("") == "passes"
    assert verdicts == dict.fromkeys([rule.id for rule in RULES], "fails"), run.stderr
