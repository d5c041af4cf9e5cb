"""Runs the test that each rule names against real code that lacks the rule.

Run as a program, it prints one line of JSON: the verdict of each test, by the ID of the rule that
is missing; under "", that of all these tests with no rule missing. Given the ID of a rule, it
prints only that verdict. A verdict is "passes", "fails" or "crashes".

A mutant derives from a real class. While it is active, instantiating the real class gives an
instance of the mutant. A mutant disk wraps every disk that a store is opened with. A rule that a
log inherits from single-decree Paxos names a single-decree test, which runs with that mutant.
"""

from __future__ import annotations

import contextlib
import io
import json
import subprocess
import sys
from dataclasses import replace
from typing import Any, ClassVar

import pytest

from paxos._engine.access.authentication import Authenticator
from paxos._engine.access.client_gate import ClientGate
from paxos._engine.access.connection_limit import ConnectionLimit
from paxos._engine.access.policy import AccessPolicy
from paxos._engine.client.caller import Caller
from paxos._engine.client.memory import Memory
from paxos._engine.cluster.bootstrap import Bootstrapper
from paxos._engine.cluster.identity import ClusterPin
from paxos._engine.cluster.rollback_detection import PeerDisks
from paxos._engine.leadership.wall_clocks import MajorityClock
from paxos._engine.log_service import LogService
from paxos._engine.peers.gate import PeerGate
from paxos._engine.replication.thrifty import Thrifty
from paxos.durable.disk import Directory
from paxos.heartbeat import HeartbeatNode, Heartbeats, Timing
from paxos.immutable import Immutable
from paxos.log.log import Log
from paxos.log.log_node import LogMachine, LogNode
from paxos.log.proposer import LogProposer
from paxos.log.reads import ReadLeases, Reads
from paxos.machine import Machine
from paxos.node import Acceptor, Learner, Node, Proposer
from paxos.objects._client.fences import Fencing
from paxos.objects._leases.lease_client import LeaseClient
from paxos.objects._machine.machine import Objects
from paxos.objects._node.effect_host import EffectHost
from paxos.objects._node.ticking import Ticker
from paxos.proof.rules.breakage import UNBROKEN, Breakage
from paxos.proof.rules.mutants import LOG_MUTANTS, MUTANTS
from paxos.proof.rules.rule import Rule
from paxos.proof.rules.table import RULES, rule_of
from paxos.proof.sim.log.key_value import KeyValueMachine
from paxos.quorum import Quorums
from paxos.state_machine._classic.undo import Tracker
from paxos.state_machine._replica.replica import Replica

REAL: tuple[type[Any], ...] = (
    Acceptor, Proposer, Learner, Node, HeartbeatNode, Heartbeats, Timing, Machine, Quorums,
    Log, LogProposer, LogNode, LogMachine, ReadLeases, Replica, KeyValueMachine, Tracker,
    PeerDisks, Caller, LeaseClient, Ticker, Objects, Bootstrapper, Thrifty, LogService,
    AccessPolicy, Authenticator, ClientGate, ClusterPin, ConnectionLimit, PeerGate, EffectHost,
    MajorityClock, Memory, Fencing,
)  # fmt: skip

BREAKAGES = {**LOG_MUTANTS, **MUTANTS}
"""Imported now: a mutant that is imported while another is in force would derive from it."""


class InForce:
    """The rule that is currently broken."""

    breakage: Breakage = UNBROKEN
    perform: Any = staticmethod(UNBROKEN.perform)
    structs: ClassVar[dict[type[Any], type[Any]]] = {
        real: real for real in REAL if issubclass(real, Immutable)
    }


def replace_objects(real: type[Any]) -> None:
    """From now on, an object of this class is one of the mutant in force."""
    new = real.__new__  # a typed machine gives itself its first values there

    def make(cls: type[Any], *_arguments: object, **_named: object) -> Any:
        return new(InForce.breakage.part(real) if cls is real else cls)

    real.__new__ = make


def put_in_force(breakage: Breakage) -> None:
    """Replace the structs of the last mutant by those of this one, under every name they have.

    A struct is made without `__new__`.
    """
    InForce.breakage = breakage
    for real, present in InForce.structs.items():
        wanted = breakage.part(real)
        if wanted is present:
            continue
        if wanted is not real:
            wanted.__class_getitem__ = classmethod(lambda cls, _: cls)  # real classes are generic
        replace_everywhere(present, wanted)
        InForce.structs[real] = wanted
    perform = breakage.perform  # a new object each time, if it is a mutant's
    replace_everywhere(InForce.perform, perform)
    InForce.perform = perform


def replace_everywhere(present: object, wanted: object) -> None:
    """Replace every reference to the current object, under any name."""
    for name, module in tuple(sys.modules.items()):
        if name == __name__ or name.startswith("paxos.proof.rules"):
            continue
        for key, value in tuple(getattr(module, "__dict__", {}).items()):
            if value is present:
                setattr(module, key, wanted)


def replace_reads() -> None:
    """From now on, a node of a log has the reads of the mutant in force."""
    original = vars(LogNode)["recover"].__func__

    def recover(cls: type[Any], *arguments: Any, **named: Any) -> Any:
        node = original(cls, *arguments, **named)
        return replace(node, reads=InForce.breakage.part(Reads)())

    LogNode.recover = classmethod(recover)  # type: ignore[method-assign, assignment] # as above


def replace_disks() -> None:
    """From now on, a mutant disk wraps each disk."""
    original = Directory.__init__

    def initialise(self: Directory, disk: Any, path: Any) -> None:
        original(self, InForce.breakage.disk(disk), path)

    Directory.__init__ = initialise  # type: ignore[method-assign] # that is the point


class CrashDetector:
    """A pytest plugin that notices a mutant which no longer fits its real class."""

    has_crashed = False

    def pytest_exception_interact(self, call: pytest.CallInfo[Any]) -> None:
        if call.excinfo and call.excinfo.errisinstance((AttributeError, NameError, TypeError)):
            self.has_crashed = True


def run(*tests: str) -> str:
    """The verdict of these tests."""
    quiet = ("-q", "-x", "-p", "no:cacheprovider", "-p", "no:xdist", "-o", "addopts=")
    options = ("--import-mode=importlib", "--benchmark-disable", "-p", "no:asyncio")
    output = io.StringIO()
    detector = CrashDetector()
    with contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
        code = pytest.main([*quiet, *options, *tests], plugins=[detector])
    if code == pytest.ExitCode.OK:
        return "passes"
    if code == pytest.ExitCode.TESTS_FAILED and not detector.has_crashed:
        return "fails"
    sys.stderr.write(output.getvalue())
    return "crashes"


def run_without(rule: Rule) -> str:
    """The verdict of the rule's test, without the rule."""
    put_in_force(mutant_of(rule))
    return run(rule.test)


def mutant_of(rule: Rule) -> Breakage:
    """Return the mutants that break the rule."""
    return BREAKAGES[rule.id]


def is_made_on_import(rule: Rule) -> bool:
    """Whether tests make objects of the mutant's class when they are imported."""
    return any(issubclass(each, Quorums | Timing) for each in mutant_of(rule).classes)


def run_in_a_new_process(rule: Rule) -> str:
    """The same for a mutant that must be in force before the test is imported."""
    command = [sys.executable, __file__, rule.id]
    verdict: str = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    return verdict


def main() -> None:
    """Without one rule after the other; and first, with all of them."""
    for real in REAL:
        if real not in InForce.structs:
            replace_objects(real)
    replace_reads()
    replace_disks()
    if len(sys.argv) > 1:
        verdict = run_without(rule_of(sys.argv[1]))
        sys.stdout.write(json.dumps(verdict) + "\n")
        return
    verdicts = {"": run(*dict.fromkeys(rule.test for rule in RULES))}
    for rule in RULES:
        alone = is_made_on_import(rule)
        verdicts[rule.id] = run_in_a_new_process(rule) if alone else run_without(rule)
    sys.stdout.write(json.dumps(verdicts) + "\n")


if __name__ == "__main__":
    main()
