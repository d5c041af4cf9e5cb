"""What the members compare before a migration, step by step, without a network or a clock."""

import pytest

from paxos._engine.events import Outputs
from paxos._engine.storage.database_checks import MAX_CHECKS, DatabaseChecks
from paxos._wire.peers import CheckScripts
from paxos._wire.protocol import MAX_REASON_LENGTH
from paxos._wire.rpc import Answered, AskToActivate, Done, MigrationFailed, Overloaded
from paxos.objects._machine.machine import Objects
from paxos.state_machine import ActivateVersion
from paxos.state_machine._calls.sessions import Migrate, Verdict, decode_request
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
    def __init__(self, name, *scripts, peers="A", objects=NEWEST, entry_bytes=1000):
        self.name = name
        self.solo = Solo(*scripts, objects=objects)
        self.connected = dict.fromkeys(peers, self.solo.machine.version)
        self.out = Outputs()
        self.checks = DatabaseChecks(self.solo.replica, self.connected, self.out, entry_bytes)
        self.caller = Caller()

    def begin(self, version=2, number=NUMBER):
        self.checks.begin(self.caller, AskToActivate(number, version, number), 0)

    def step(self, now=0):
        """Apply what is proposed, and return those requests."""
        proposals = list(self.checks.advance(now, TIMEOUT))
        for client, submit in proposals:
            client.reply(Answered(submit.number, self.solo.append(decode_request(submit.request))))
        while self.out.replies:
            client, reply = self.out.replies.pop(0)
            client.reply(reply)
        return [decode_request(submit.request) for _, submit in proposals]

    def deliver(self, other):
        for part in [part for part in self.out.parts if part[0] == other.name]:
            self.out.parts.remove(part)
            other.checks.receive(self.name, part[1])

    def ask(self, *others, now=0):
        proposed = self.step(now)
        for other in others:
            self.deliver(other)
            other.deliver(self)
        return proposed + self.step(now)

    def questioned(self, now):
        self.out.parts.clear()
        self.step(now)
        return [name for name, message in self.out.parts if isinstance(message, CheckScripts)]


def members(*scripts, peers="BC", **options):
    leader = Member("A", *scripts, peers=peers, **options)
    return leader, *(Member(name, *scripts) for name in peers)


def test_a_migration_is_proposed_once_and_only_after_every_member_has_confirmed_it():
    a, b, c = members(TABLE, INDEX)
    a.begin()
    assert a.ask(b) == []
    assert [type(request) for request in a.ask(c)] == [Migrate]
    assert a.step(now=100) == []
    assert [reply.outcome.verdict for reply in a.caller] == [Verdict.ANSWERED]


@pytest.mark.parametrize("version", [2, 3, 4])
def test_only_the_migrations_up_to_the_requested_version_run(version):
    a, b = members(TABLE, INDEX, "", "", peers="B")
    a.begin(version_of(NEWEST, version))
    a.ask(b)
    assert a.solo.version == version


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
    a.ask(Member("B", TABLE, INDEX, "not SQL"))
    assert a.solo.version == 2


def test_a_member_objects_to_a_script_that_fails_on_its_own_tables():
    a, b = members(TABLE, INDEX, peers="B")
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
    a.ask(Member("B", TABLE, INDEX, "select 1"))
    assert a.solo.version == 2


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


def test_an_activation_ends_if_its_rules_are_never_chosen():
    (a,) = members(TABLE, INDEX, peers="", objects=7)
    a.begin()
    for now in range(0, 150, TIMEOUT):
        list(a.checks.advance(now, TIMEOUT))
    a.step(now=150)
    assert a.caller[0].reason.startswith("a quorum did not confirm")


def test_only_so_many_activations_wait():
    a = Member("A", TABLE, INDEX, peers="B")
    for number in range(MAX_CHECKS + 1):
        a.begin(number=number)
    a.step()
    assert a.caller == [Overloaded(MAX_CHECKS)]


@pytest.mark.parametrize(("active", "activated"), [(6, [NEWEST]), (8, [NEWEST]), (NEWEST, [])])
def test_the_newest_rules_are_activated_first(active, activated):
    a, b, c = members(TABLE, INDEX, objects=active)
    a.begin()
    *rules, last = a.ask(b, c)
    assert rules == [ActivateVersion(version_of(each, 1), 0) for each in activated]
    assert isinstance(last, Migrate)


def test_a_node_without_peers_also_activates_the_rules_first():
    (a,) = members(TABLE, INDEX, peers="", objects=7)
    a.begin()
    assert [type(request) for request in a.ask()] == [ActivateVersion, Migrate]


def test_the_rules_are_not_activated_after_a_member_has_restarted_without_objects():
    a = Member("A", TABLE, INDEX, peers="B", objects=7)
    a.begin()
    a.connected["B"] = 2
    assert a.step() == []


def test_a_member_without_objects_is_asked_too_and_gets_the_scripts():
    a, b = members(TABLE, INDEX, peers="B", objects=6)
    a.connected["B"] = 2
    a.begin()
    assert a.step() == []
    assert [type(request) for request in a.ask(b)] == [Migrate]


def test_a_script_that_exceeds_an_entry_is_declined():
    (a,) = members(TABLE, INDEX, peers="", entry_bytes=10)
    a.begin()
    assert a.step() == []
    assert "raise value_bytes" in a.caller[0].reason


def test_a_version_that_became_active_meanwhile_gets_no_entry():
    (a,) = members(TABLE, INDEX, peers="")
    a.begin()
    a.solo.migrate()
    assert a.step() == []
    assert a.caller == [Done(NUMBER)]


def test_a_resent_request_gets_the_cause_of_its_failure_without_another_run():
    (a,) = members(TABLE, UNIQUE, peers="")
    a.begin()
    a.step()
    a.begin()
    assert a.step() == []
    first, second = a.caller
    assert first == second
    assert "UNIQUE" in first.reason


@pytest.mark.parametrize(("first", "second"), [(0, 0), (NUMBER, NUMBER + 1)])
def test_a_new_request_runs_a_failed_migration_again(first, second):
    (a,) = members(TABLE, UNIQUE, peers="")
    a.begin(number=first)
    a.step()
    a.solo.run("delete from t")
    a.begin(number=second)
    a.step()
    assert a.solo.version == 2


def test_a_client_without_unique_numbers_cannot_take_a_failure_for_a_success():
    (a,) = members(TABLE, UNIQUE, peers="")
    a.begin(number=1)
    a.step()
    assert [type(reply) for reply in a.caller] == [MigrationFailed]
