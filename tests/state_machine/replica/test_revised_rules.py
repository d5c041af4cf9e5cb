"""When a user's machine follows the rules of versions 7 and 8 of the objects."""

import pytest

from paxos._history.rules import has_revised_rules
from paxos.log.entries import Commands
from paxos.objects import with_objects
from paxos.state_machine import StateMachine, TypedStateMachine, command
from paxos.state_machine._calls.journals import journal_of
from paxos.state_machine._calls.sessions import (
    MAX_POSITION,
    ActivateVersion,
    ClientRequest,
    OpenSession,
    encode_request,
)
from paxos.state_machine._declarations.effects import effects_of
from paxos.state_machine._replica.replica import Replica
from paxos.state_machine._types.versions import BOOTSTRAP, version_of
from paxos.testing import LocalCluster
from sqlite.earlier import ClassicSQLite


def has_version_8(machine):
    return journal_of(machine).has_version_8


class InMemory(TypedStateMachine):
    runs_on_every_node = True

    @command
    def is_revised(self) -> bool:
        return has_revised_rules(self)


class OnDisk(ClassicSQLite):
    @command
    def is_revised(self) -> bool:
        return has_revised_rules(self)

    @command
    def year(self) -> int:
        return effects_of(self).log_time().year


each_class = pytest.mark.parametrize("cls", [InMemory, OnDisk])


@each_class
def test_a_plain_instance_has_the_rules(cls):
    assert cls().is_revised()
    assert has_version_8(cls())


@each_class
def test_a_log_without_objects_lacks_them(cls):
    assert not has_revised_rules(Replica(cls).machine)
    assert not has_version_8(Replica(cls).machine)


@each_class
@pytest.mark.parametrize("objects", [0, 6, 7, 8])
@pytest.mark.parametrize("is_origin", [False, True])
def test_they_begin_with_their_version_also_after_a_snapshot(cls, objects, is_origin):
    version = BOOTSTRAP + objects * MAX_POSITION if is_origin else version_of(objects, 1)
    replica = Replica(with_objects(cls))
    replica.apply(0, Commands((encode_request(ActivateVersion(version, 0)),)))
    snapshot = replica.snapshot()
    chunks = list(snapshot)
    restored = Replica(with_objects(cls))
    restored.restore(snapshot.description, chunks)
    for machine in (replica.machine.own, restored.machine.own):
        assert has_revised_rules(machine) == (objects >= 7)
        assert has_version_8(machine) == (objects >= 8)


@each_class
def test_the_first_call_of_a_new_cluster_has_them(cls):
    with LocalCluster(cls, nodes="A") as cluster:
        assert cluster.call(cls.is_revised.call())


def test_a_database_gets_the_time_without_timers():
    with LocalCluster(OnDisk, nodes="A") as cluster:
        assert cluster.call(OnDisk.year.call()) > 1970


class Stock(TypedStateMachine):
    counts: dict[str, int]

    @command
    def rebuild(self) -> None:
        type(self.counts)()  # as `asdict` does


class Wrapper(StateMachine):
    def __init__(self):
        self.inner = Stock()

    def apply(self, command):
        self.inner.rebuild()
        return command

    def snapshot(self):
        return self.inner.snapshot()

    def restore(self, chunks):
        self.inner.restore(chunks)


def test_a_typed_machine_inside_another_machine_keeps_the_rules_of_its_log():
    replica = Replica(Wrapper)
    (opened,) = replica.apply(0, Commands((encode_request(OpenSession(1)),)))
    request = ClientRequest(opened.session, 1, 1, b"")
    (outcome,) = replica.apply(1, Commands((encode_request(request),)))
    assert outcome.answer.endswith(b"TypeError")


def test_a_typed_machine_inside_another_machine_lacks_version_8():
    assert not has_version_8(Replica(Wrapper).machine.inner)
