"""`join` without a machine runs the store of `paxos node`, but never in place of a user's class."""

from contextlib import suppress

import pytest

from paxos import MisuseError, Quorums, Timing
from paxos.objects import CommandError, join, with_objects
from paxos.runtime import Cluster, create_backup_from_dir
from paxos.state_machine import TypedStateMachine, command, query
from paxos.state_machine._classes import key_values
from runtime.event_loop import in_event_loop
from runtime.loopback import free_addresses


class KeyValues(TypedStateMachine):
    numbers: dict[str, int]

    @command
    def put(self, key: str, value: int) -> None:
        self.numbers[key] = value

    @command
    def reset(self, key: str) -> None:
        self.numbers[key] = 0

    @query
    def size(self) -> int:
        return len(self.numbers)


@pytest.fixture
def cluster():
    timing = Timing(interval=0.01, window=0.06, backoff=0.01)
    with free_addresses(1) as (address,):
        yield Cluster("shop", {"A": address}, Quorums.majority("A"), timing=timing, is_log=True)


@pytest.mark.long
@pytest.mark.parametrize(
    "call",
    [KeyValues.reset.call("tea"), KeyValues.put.call("tea", 3)],
    ids=["unknown command", "other arguments"],
)
@in_event_loop
async def test_the_log_of_a_users_class_is_refused_and_stays_intact(call, cluster, tmp_path):
    data_dir = tmp_path / "A"
    async with join(cluster, "A", machine=KeyValues, data_dir=data_dir) as node:
        await node.call(call)

    with pytest.raises(MisuseError, match="your own class of that name"):
        async with join(cluster, "A", data_dir=data_dir):
            pass
    with pytest.raises(MisuseError, match="your own class of that name"):
        create_backup_from_dir(data_dir, tmp_path / "shop.backup", with_objects())

    async with join(cluster, "A", machine=KeyValues, data_dir=data_dir) as node:
        assert await node.ask(KeyValues.size.call()) == 1


@pytest.mark.long
@in_event_loop
async def test_the_log_of_the_built_in_store_opens_even_with_a_failed_command(cluster, tmp_path):
    built_in = key_values.KeyValues
    async with join(cluster, "A", machine=built_in, data_dir=tmp_path / "A") as node:
        await node.counter("starts").add()
        await node.call(built_in.put.call("tea", "hot"))
        with suppress(CommandError):
            await node.call(built_in.remove.call("coffee"))

    async with join(cluster, "A", data_dir=tmp_path / "A") as node:
        assert await node.ask(built_in.get.call("tea")) == "hot"
