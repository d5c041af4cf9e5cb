"""Failed commands are undone even in an untyped machine, which has no undo log."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import msgspec
import pytest

from paxos.log.entries import Commands
from paxos.objects._node.combined import MARK
from paxos.state_machine import CommandError, MachineError, StateMachine, TypedStateMachine, command
from paxos.state_machine._calls.sessions import ActivateVersion, Verdict, encode_request
from paxos.state_machine._replica import replica as replica_module
from paxos.state_machine._replica.replica import Replica
from state_machine.machines import apply_next, plain, restarted


class Ledger(StateMachine):
    """Who pays somebody unknown has paid before that is noticed."""

    version = 2

    def __init__(self) -> None:
        self.balances = {"ann": 100, "bob": 0}

    def apply(self, command: bytes) -> bytes:
        payer, payee, amount = command.decode().split()
        self.balances[payer] -= int(amount) * self.active_version
        self.balances[payee] += int(amount) * self.active_version
        return b"done"

    def snapshot(self) -> Iterator[bytes]:
        for name, balance in self.balances.items():
            yield f"{name} {balance}".encode()

    def restore(self, chunks: Iterable[bytes]) -> None:
        pairs = [chunk.decode().split() for chunk in chunks]
        self.balances = {name: int(balance) for name, balance in pairs}


class LastingLedger(Ledger):
    """Its snapshots stay valid while it changes."""

    snapshot_is_stable = True

    def snapshot(self) -> Iterator[bytes]:
        return iter([*super().snapshot()])


def pay(replica: Replica[Ledger], text: str) -> Verdict:
    (outcome,) = apply_next(replica, plain(text.encode()))
    return outcome.verdict


@pytest.mark.parametrize("machine", [Ledger, LastingLedger])
def test_a_partial_payment_is_undone_regardless_of_the_last_snapshot(machine: type[Ledger]) -> None:
    replica = Replica(machine)
    pay(replica, "ann bob 10")
    assert pay(replica, "ann eve 5") is Verdict.REJECTED
    assert replica.machine.balances == {"ann": 90, "bob": 10}
    list(replica.snapshot())
    pay(replica, "ann bob 10")
    apply_next(replica, Commands((encode_request(ActivateVersion(2, 1)),)))
    pay(replica, "ann bob 10")
    for copy in (replica, restarted(replica)):
        for _ in range(2):
            assert pay(copy, "ann eve 5") is Verdict.REJECTED
            assert copy.machine.balances == {"ann": 60, "bob": 40}
        assert pay(copy, "ann bob 1") is Verdict.ANSWERED
        assert copy.machine.balances == {"ann": 58, "bob": 42}


def test_a_payment_during_a_snapshot_is_not_forgotten() -> None:
    replica = Replica(LastingLedger)
    taking = replica.snapshot()
    next(taking)
    pay(replica, "ann bob 10")
    list(taking)
    pay(replica, "ann eve 5")
    assert replica.machine.balances == {"ann": 90, "bob": 10}


def test_a_snapshot_that_ends_late_does_not_replace_a_newer_savepoint() -> None:
    replica = Replica(LastingLedger)
    taking = replica.snapshot()
    pay(replica, "ann bob 10")
    pay(replica, "ann eve 5")  # undoing this makes a savepoint that is newer than the snapshot
    pay(replica, "ann bob 20")
    list(taking)
    assert pay(replica, "ann eve 5") is Verdict.REJECTED
    assert replica.machine.balances == {"ann": 70, "bob": 30}


def test_undo_replays_commands_with_the_version_that_was_active() -> None:
    replica = Replica(Ledger)
    pay(replica, "ann bob 1")
    apply_next(replica, Commands((encode_request(ActivateVersion(2, 1)),)))
    pay(replica, "ann bob 10")
    for _ in range(2):
        pay(replica, "ann eve 5")
        assert replica.machine.balances == {"ann": 79, "bob": 21}
        assert replica.machine.active_version == 2


def test_undo_keeps_the_changes_of_an_earlier_rejected_command() -> None:
    class Rejecting(Ledger):
        def apply(self, command: bytes) -> bytes:
            super().apply(command)
            raise CommandError("paid, but too late")

    replica = Replica(Rejecting)
    pay(replica, "ann bob 10")
    pay(replica, "ann eve 5")
    assert replica.machine.balances == {"ann": 90, "bob": 10}


def test_undo_works_while_the_machine_cannot_take_snapshots() -> None:
    class Unsaved(Ledger):
        def snapshot(self) -> Iterator[bytes]:
            raise NotImplementedError

    replica = Replica(Unsaved)
    for _ in range(2):
        pay(replica, "ann bob 10")
        pay(replica, "ann eve 5")
    assert replica.machine.balances == {"ann": 80, "bob": 20}


def test_undo_works_after_a_snapshot_of_older_code_was_converted() -> None:
    class Newer(Ledger):
        def snapshot(self) -> Iterator[bytes]:
            return (chunk + b"\n" for chunk in super().snapshot())

        def has_converted(self, chunks: Iterable[bytes]) -> bool:
            return [*chunks] == [*super().snapshot()]

    old = Replica(Ledger)
    pay(old, "ann bob 10")
    replica = restarted(old, Newer)
    pay(replica, "ann eve 5")
    assert replica.machine.balances == {"ann": 90, "bob": 10}


def test_without_snapshots_only_the_newest_commands_are_kept(monkeypatch):
    monkeypatch.setattr(replica_module, "MAX_STEPS", 3)
    monkeypatch.setattr(replica_module, "SAVEPOINT_CHECK_INTERVAL", 1)
    replica = Replica(Ledger)
    for _ in range(10):
        pay(replica, "ann bob 1")
        assert len(replica._executor.savepoint.steps) <= 3
    pay(replica, "ann eve 5")
    assert replica.machine.balances == {"ann": 90, "bob": 10}


def test_a_machine_that_cannot_be_restored_stops_its_replica() -> None:
    class Broken(Ledger):
        def restore(self, chunks: Iterable[bytes]) -> None:
            raise NotImplementedError

    replica = Replica(Broken)
    list(replica.snapshot())
    with pytest.raises(MachineError, match="NotImplementedError"):
        pay(replica, "ann eve 5")


def test_a_generator_that_a_failed_command_has_left_open_changes_nothing_later() -> None:
    """Python runs its `finally` at some time, which differs between nodes."""

    class Stepping(TypedStateMachine):
        runs_on_every_node = True
        steps: int = 0

        def each(self) -> Iterator[int]:
            try:
                yield self.steps
            finally:
                self.steps += 1

        @command
        def step(self) -> None:
            steps = self.each()
            next(steps)
            raise KeyError

    replica = Replica(Stepping)
    apply_next(replica, plain(Stepping.step.call().payload))
    assert replica.machine.steps == 0


def test_a_slow_command_is_listed_by_its_name() -> None:
    class Counting(TypedStateMachine):
        runs_on_every_node = True
        count: int = 0

        @command
        def add(self) -> int:
            self.count += 1
            return self.count

        @command
        def summarize(self) -> int:
            times.append(times[-1] + 1.5)
            return self.count

    times = [100.0]
    replica = Replica(Counting, clock=lambda: times[-1])
    calls = [Counting.add.call(), Counting.summarize.call(), Counting.add.call()]
    apply_next(replica, plain(*(call.payload for call in calls)))
    (mistake,) = replica.mistakes
    assert "slot 0, command 1: summarize took 1.5 s" in str(mistake)
    assert str(mistake).endswith("do less work in one command")


def test_a_slow_query_is_listed_once_by_its_name() -> None:
    class Slow(Ledger):
        def query(self, query: bytes) -> bytes:
            times.append(times[-1] + 2.0)
            return b""

    times = [100.0]
    replica = Replica(Slow, clock=lambda: times[-1])
    for _ in range(2):
        replica.query(msgspec.msgpack.encode(["summarize"]))
    (mistake,) = replica.mistakes
    assert "before slot 0: summarize took 2.0 s" in str(mistake)
    assert str(mistake).endswith("do less work in one query")


def test_a_slow_command_of_a_shared_object_is_listed_by_its_name() -> None:
    class Slow(Ledger):
        def apply(self, command: bytes) -> bytes:
            times.append(times[-1] + 0.5)
            return b""

    times = [0.0]
    replica = Replica(Slow, clock=lambda: times[-1])
    apply_next(replica, plain(MARK + msgspec.msgpack.encode(["append", "jobs"])))
    (mistake,) = replica.mistakes
    assert "slot 0, command 0: append took 0.5 s" in str(mistake)


def test_a_machine_whose_restore_forgets_something_stops_its_replica() -> None:
    """Otherwise the next snapshot would lack it, too."""

    class Forgetful(Ledger):
        def restore(self, chunks: Iterable[bytes]) -> None:
            pass

    replica = Replica(Forgetful)
    pay(replica, "ann bob 10")
    list(replica.snapshot())
    with pytest.raises(MachineError, match="snapshot differs: check `restore`"):
        pay(replica, "ann eve 5")
