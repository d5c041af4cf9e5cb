"""The key-value state machine of simulated servers depends only on its snapshotted state."""

from __future__ import annotations

from paxos.proof.sim.log.key_value import KeyValueAsk, KeyValueMachine, encode_ask

COMMANDS = [
    encode_ask(KeyValueAsk("append", f"key {number % 3}", f"{number} ")) for number in range(12)
]


def test_a_restored_machine_behaves_like_the_original() -> None:
    for taken_at in range(len(COMMANDS)):
        first, second = KeyValueMachine(), KeyValueMachine()
        for command in COMMANDS[:taken_at]:
            first.apply(command)
        second.restore(list(first.snapshot()))
        for command in COMMANDS[taken_at:]:
            assert first.apply(command) == second.apply(command)
        assert list(first.snapshot()) == list(second.snapshot())
