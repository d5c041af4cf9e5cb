"""What the members compare before a migration, step by step, without a network or a clock."""

import pytest

from paxos._engine.events import Outputs
from paxos._engine.storage.database_checks import MAX_CHECKS, DatabaseChecks
from paxos._wire.peers import CheckScripts
from paxos._wire.protocol import MAX_REASON_LENGTH
from paxos._wire.rpc import AskToActivate, Overloaded
from paxos.objects._machine.machine import Objects
from paxos.state_machine._replica.replica import executor_of
from paxos.state_machine._types.versions import version_of
from sqlite.solo import Solo

TABLE = "create table t(x); insert into t values (1), (1)"
INDEX = "create index i on t(x)"
UNIQUE = "create unique index i on t(x)"

NEWEST = Objects.version

NUMBER = 12345
TIMEOUT = 10


class Caller(list):
    """The replies that a client gets."""

    reply = list.append


class Member:
    def __init__(self, name, *scripts, peers="A", is_converted=True):
        self.name = name
        self.solo = Solo(*scripts)
        self.connected = dict.fromkeys(peers, self.solo.machine.version)
        self.out = Outputs()
        self.checks = DatabaseChecks(self.solo.replica, self.connected, self.out)
        self.caller = Caller()
        if is_converted:
            self.convert()

    def convert(self):
        self.solo.append(executor_of(self.solo.replica).switch.new_boundary(is_unanimous=True))

    def begin(self, version=2, number=NUMBER):
        self.checks.begin(self.caller, AskToActivate(number, version, number), 0)

    def step(self, now=0):
        """Return the versions to which the leader may migrate."""
        assert not list(self.checks.advance(now, TIMEOUT))
        while self.out.replies:
            client, reply = self.out.replies.pop(0)
            client.reply(reply)
        return [activation.version for activation in self.checks.activations.pending]

    def deliver(self, other):
        for part in [part for part in self.out.parts if part[0] == other.name]:
            self.out.parts.remove(part)
            other.checks.receive(self.name, part[1])

    def ask(self, *others, now=0):
        self.step(now)
        for other in others:
            self.deliver(other)
            other.deliver(self)
        return self.step(now)

    def questioned(self, now):
        self.out.parts.clear()
        self.step(now)
        return [name for name, message in self.out.parts if isinstance(message, CheckScripts)]


def members(*scripts, peers="BC", **options):
    leader = Member("A", *scripts, peers=peers, **options)
    return leader, *(Member(name, *scripts) for name in peers)


def test_a_migration_runs_once_and_only_after_every_member_has_confirmed_it():
    a, b, c = members(TABLE, INDEX)
    a.begin()
    assert a.ask(b) == []
    assert a.ask(c) == [2]
    assert a.step(now=100) == [2]


@pytest.mark.parametrize("version", [2, 3, 4])
def test_only_the_migrations_up_to_the_requested_version_run(version):
    a, b = members(TABLE, INDEX, "", "", peers="B")
    a.begin(version_of(NEWEST, version))
    assert a.ask(b) == [version]


@pytest.mark.parametrize(
    ("scripts", "objection"),
    [
        ((TABLE + ";", INDEX, ""), "on B, the script of migration 1 differs"),
        ((TABLE, UNIQUE, ""), "on B, the script of migration 2 differs"),
        ((TABLE, INDEX, " "), "on B, the script of migration 3 differs"),
        ((TABLE, INDEX), "on B, migration 3 is missing"),
    ],
)
def test_a_member_with_other_scripts_ends_the_activation(scripts, objection):
    a = Member("A", TABLE, INDEX, "", peers="B")
    a.begin(3)
    assert a.ask(Member("B", *scripts)) == []
    (reply,) = a.caller
    assert reply.reason.startswith(objection)
    assert a.questioned(now=100) == []


def test_a_member_may_have_further_scripts():
    a = Member("A", TABLE, INDEX, peers="B")
    a.begin()
    assert a.ask(Member("B", TABLE, INDEX, "not SQL")) == [2]


def test_a_member_objects_to_a_script_that_fails_on_its_own_tables():
    a = Member("A", TABLE, INDEX, peers="B")
    b = Member("B", TABLE, INDEX, is_converted=False)
    b.solo.run("drop table t")
    a.begin()
    assert a.ask(b) == []
    assert "on B, migration 2 would fail" in a.caller[0].reason


def test_the_leader_declines_a_script_that_its_own_sqlite_rejects():
    (a,) = members(TABLE, "not SQL", peers="")
    a.begin()
    assert a.step() == []
    assert "syntax error" in a.caller[0].reason


def test_a_long_objection_fits_into_a_reply():
    name = "B" * MAX_REASON_LENGTH
    a = Member("A", TABLE, INDEX, peers=[name])
    a.begin()
    a.ask(Member(name, TABLE, UNIQUE))
    assert len(a.caller[0].reason) == MAX_REASON_LENGTH


def test_an_answer_confirms_only_its_own_question():
    a = Member("A", TABLE, INDEX, "", peers="B")
    a.begin(2)
    a.begin(3)
    assert a.ask(Member("B", TABLE, INDEX, "select 1")) == [2]


def test_a_repeated_answer_does_not_count_for_another_member():
    a, b, _ = members(TABLE, INDEX)
    a.begin()
    a.step()
    assert a.ask(b, now=TIMEOUT) == []


def test_a_silent_member_is_asked_at_doubling_intervals_and_then_named():
    a, b, _ = members(TABLE, INDEX)
    a.begin()
    a.ask(b)
    asked = {now: names for now in range(150) if (names := a.questioned(now))}
    assert asked == {10: ["C"], 30: ["C"], 70: ["C"]}
    assert a.caller == []
    a.step(now=150)
    a.step(now=1000)
    (reply,) = a.caller
    assert reply.reason.startswith("C did not confirm")


def test_a_migration_waits_for_the_boundary():
    a = Member("A", TABLE, INDEX, peers="", is_converted=False)
    a.begin()
    assert a.step() == []
    a.convert()
    assert a.step() == [2]


def test_an_activation_ends_if_no_boundary_comes():
    a = Member("A", TABLE, INDEX, peers="", is_converted=False)
    a.begin()
    for now in range(0, 160, TIMEOUT):
        a.step(now)
    assert a.caller[0].reason.startswith("the class is not converted yet")


def test_only_so_many_activations_wait():
    a = Member("A", TABLE, INDEX, peers="B")
    for number in range(MAX_CHECKS + 1):
        a.begin(number=number)
    a.step()
    assert a.caller == [Overloaded(MAX_CHECKS)]
