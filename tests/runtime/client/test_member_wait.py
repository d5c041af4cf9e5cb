"""`change_members(wait=True)` returns only once the old members may be switched off."""

from pathlib import Path

import pytest

from paxos.log.events import MembersChanged
from paxos.runtime import LogServer, Member, UnknownOutcomeError
from runtime.event_loop import in_event_loop
from runtime.log_loopback import Ledger, SlowDisk, leader_of, log_loopback, put_on_slow_disks
from runtime.peers.test_log_membership import members_of

TEA = Ledger.add.call("tea")


def without(server: LogServer, node_id: str) -> list[Member]:
    return [member for member in members_of(server) if member.node_id != node_id]


def has_saved(server: LogServer, members: list[Member]) -> bool:
    """Whether a restart would find only these members."""
    saved = server._store.state.configurations.members
    return {member.node_id for member in saved} == {member.node_id for member in members}


def hang_after_removal(server: LogServer, disk: SlowDisk, members: list[Member]) -> None:
    def on_event(event: object) -> None:
        if isinstance(event, MembersChanged) and len(event.configuration.members) == len(members):
            disk.hang()
            unwatch()  # recording the incarnations is a change, too

    unwatch = server.watch(on_event)


@pytest.mark.parametrize("removes_leader", [False, True])
@pytest.mark.parametrize("node_ids", ["AB", "ABCD"])
@in_event_loop
async def test_every_quorum_has_the_change_on_disk_when_the_call_returns(
    tmp_path: Path, node_ids: str, removes_leader: bool
) -> None:
    with log_loopback(tmp_path, node_ids) as made:
        async with made.serving(node_ids) as servers, made.client() as client:
            await client.call(TEA)
            removed = next(name for name in servers if servers[name].leads == removes_leader)
            members = without(servers[removed], removed)
            await client.change_members(members, wait=True)
            saved = [each for each in members if has_saved(servers[each.node_id], members)]
            assert 2 * len(saved) >= len(members)


@in_event_loop
async def test_a_timeout_says_that_the_old_nodes_must_keep_running(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disks = put_on_slow_disks(monkeypatch)
    with log_loopback(tmp_path, "AB") as made:
        async with made.serving("AB") as servers, made.client() as client:
            await client.call(TEA)
            kept, removed = sorted(servers, key=lambda name: name != leader_of(servers))
            members = without(servers[kept], removed)
            hang_after_removal(servers[kept], disks[removed], members)
            try:
                with pytest.raises(UnknownOutcomeError, match="old nodes must keep running"):
                    await client.change_members(members, wait=True, timeout=2)
            finally:
                disks[removed].let_go()
            await client.change_members(members, wait=True)
            assert servers[kept].node.log.voters == (kept,)


@in_event_loop
async def test_a_member_that_is_down_does_not_hold_up_the_call(tmp_path: Path) -> None:
    with log_loopback(tmp_path, "ABCD") as made:
        async with made.serving("ABC") as servers, made.client("A") as client:
            await client.call(TEA)
            started = servers["A"].world.now()
            await client.change_members(without(servers["A"], "C"), wait=True)
            assert servers["A"].world.now() - started < 1
