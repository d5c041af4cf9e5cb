"""The commands, results and snapshots of the store are frozen.

Releases 0.4.0, 0.5.0 and 0.6.0 wrote the fixtures of versions 1, 2 and 3. A change that breaks one
needs a new version, and a new fixture beside the old.
"""

import json
from pathlib import Path
from typing import get_args

import pytest

from paxos.state_machine import CommandError
from paxos_etcd.commands import Command, Operation, Txn, decode_command, encode
from paxos_etcd.machine import Store

FIXTURES = Path(__file__).parent / "fixtures"
VERSIONS = range(1, Store.version + 1)

each_version = pytest.mark.parametrize("version", VERSIONS)


def fixture_of(version):
    """Return the commands with their results, and the snapshots by the commands that they cover."""
    written = json.loads((FIXTURES / f"store-{version}.json").read_text())
    commands = [(bytes.fromhex(command), result) for command, result in written["commands"]]
    snapshots = {}
    for count, chunks in written["snapshots"].items():
        snapshots[int(count)] = [bytes.fromhex(chunk) for chunk in chunks]
    return commands, snapshots


def new_store(version):
    store = Store()
    store.active_version = version
    return store


def replay(store, commands):
    for command, expected in commands:
        try:
            result = store.apply(command).hex()
        except CommandError as error:
            result = str(error)
        assert result == expected, decode_command(command)


def test_the_fixtures_have_one_command_of_each_kind():
    kinds = set()
    for version in VERSIONS:
        commands, _ = fixture_of(version)
        for data, _ in commands:
            command = decode_command(data)
            kinds.add(type(command))
            if isinstance(command, Txn):
                kinds.update(map(type, command.success + command.failure))
    assert kinds == {*get_args(Command), *get_args(Operation)}


@each_version
def test_commands_are_encoded_as_in_the_fixture(version):
    commands, _ = fixture_of(version)
    for data, _ in commands:
        assert encode(decode_command(data)) == data


@each_version
def test_a_log_replays_to_the_same_results_and_snapshots(version):
    commands, snapshots = fixture_of(version)
    for count, snapshot in snapshots.items():
        store = new_store(version)
        replay(store, commands[:count])
        assert [*store.snapshot()] == snapshot


@each_version
def test_a_snapshot_loads_and_continues_with_the_rest_of_the_log(version):
    commands, snapshots = fixture_of(version)
    for count, snapshot in snapshots.items():
        store = new_store(version)
        store.restore(snapshot)
        replay(store, commands[count:])
        assert [*store.snapshot()] == snapshots[len(commands)]


def test_the_store_keeps_the_name_that_data_directories_record():
    assert Store.machine_name == "paxos-etcd"
