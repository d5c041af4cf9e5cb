"""Each check in `promises.py`, and that of merged backups, finds the bug that it is for."""

import pytest

from operations.hosts import simulated
from operations.sequences import run_procedure
from operations.test_procedures import found
from paxos._engine.capacity.quota import Quota
from paxos.objects._node.combined import with_objects
from paxos.runtime import (
    LogClient,
    LogServer,
    RefusedError,
    UnknownOutcomeError,
    UnreachableError,
    create_store,
)
from paxos.runtime._backup import format as backup_format
from paxos.runtime._backup import merge
from paxos.runtime._client.member_wait import MemberWait
from paxos.state_machine._classes.key_values import KeyValues

pytestmark = pytest.mark.long


def perform(action, make=KeyValues):
    """Perform one action under load, with several seeds."""

    async def procedure(operator):
        operator.site.disk_delay = 0.03
        operator.site.make = make
        await found(operator, "ABC")
        await operator._start_load()
        await getattr(operator, action)()
        await operator._check_all_replicas()

    for seed in range(20):
        run_procedure(procedure, seed)


async def return_at_once(*_, **__):
    pass


def test_a_change_that_returns_before_it_is_saved_is_found(monkeypatch):
    monkeypatch.setattr(MemberWait, "until_safe", return_at_once)
    with pytest.raises(AssertionError, match="unsafe"):
        perform("remove")


def test_a_barrier_that_does_not_wait_is_found(monkeypatch):
    monkeypatch.setattr(LogServer, "read_barrier", return_at_once)
    with pytest.raises(AssertionError, match="stale read"):
        perform("cut_off_leader")


def test_a_merge_that_prefers_the_lowest_ballot_is_found(monkeypatch):
    def lowest_entry(survivors, slot):
        votes = [vote for survivor in survivors if (vote := survivor.vote(slot))]
        return min(votes, key=lambda vote: vote.id).value if votes else None

    monkeypatch.setattr(merge, "_highest_entry", lowest_entry)
    with pytest.raises(AssertionError, match="lost: a backup lacks"):
        perform("lose_cluster")


def test_an_unknown_outcome_that_is_reported_as_not_applied_is_found(monkeypatch):
    command = LogClient.command

    async def denying(*arguments, **options):
        try:
            return await command(*arguments, **options)
        except UnknownOutcomeError as error:
            raise UnreachableError(error) from error

    monkeypatch.setattr(LogClient, "command", denying)
    with pytest.raises(AssertionError, match="denied"):
        perform("roll_back")


def test_a_cluster_without_a_limit_is_found(monkeypatch):
    monkeypatch.setattr(Quota, "denial", lambda *_: None)
    # Without the limit, one burst can exceed the tiny segments of these tests.
    monkeypatch.setitem(simulated.__wrapped__.__kwdefaults__, "segment_bytes", 1 << 20)
    with pytest.raises(AssertionError, match="never gets full"):
        perform("fill", with_objects(KeyValues))


def test_a_backup_that_a_power_cut_removes_is_found(monkeypatch):
    monkeypatch.setattr(backup_format, "sync_directory", lambda _: None)
    with pytest.raises(backup_format.BackupError, match="No such file"):
        perform("back_up")


def test_a_refusal_of_a_chosen_membership_change_is_found(monkeypatch):
    async def change_and_refuse(*arguments, change=LogClient.change_members, **options):
        await change(*arguments, **options)
        raise RefusedError("no")

    monkeypatch.setattr(LogClient, "change_members", change_and_refuse)
    with pytest.raises(AssertionError, match="a refused membership change was chosen"):
        perform("add")


def test_a_removal_is_seen_even_if_the_settings_already_omit_the_node():
    async def procedure(operator):
        site = operator.site
        operator.members = [site.new_node("A", 1), site.new_node("B", 2)]
        for node in operator.members:
            create_store(operator.settings(), node.name, node.path)
            settings_without_peer = site.settings(operator.cluster_name, [node])
            operator.start(node, settings_without_peer)
        await operator.check_available()
        leader = await operator._leader()
        (follower,) = (node for node in operator.members if node is not leader)
        await operator.leave(follower)
        assert [ids for _, ids in site.logs.changes(operator.cluster_name)] == [{leader.name}]

    run_procedure(procedure)
