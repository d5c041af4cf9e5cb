"""The error of a call that is not active yet names the version to activate."""

from typing import Annotated

import pytest

from paxos.runtime import serve_log
from paxos.state_machine import CommandError, Since, TypedStateMachine, command, query
from runtime.event_loop import in_event_loop
from runtime.log_loopback import log_loopback


class Notes(TypedStateMachine):
    version = 3

    @command(since=2)
    def add(self, text: str, color: Annotated[str, Since(3)] = "") -> None:
        if not text:
            raise CommandError("no text")

    @query
    def count(self, color: Annotated[str, Since(3)] = "") -> int:
        return len(color)


class Mistyped(TypedStateMachine):
    version = 2

    @command(since=2)
    def add(self, text: int) -> None:
        pass


@pytest.mark.parametrize(
    ("active", "send", "needed"),
    [
        (1, lambda client: client.call(Notes.add.call("tea")), 2),
        (1, lambda client: client.call(Notes.add.call("tea", "red")), 3),
        (2, lambda client: client.call(Notes.add.call("tea", "red")), 3),
        (1, lambda client: client.ask(Notes.count.call("red")), 3),
        (1, lambda client: anext(client.watch(Notes.count.call("red"))), 3),
        (2, lambda client: client.call(Notes.add.call("")), None),
        (2, lambda client: client.call(Mistyped.add.call(7)), None),
    ],
)
@in_event_loop
async def test_an_error_names_a_version_only_if_that_helps(active, send, needed, tmp_path):
    with log_loopback(tmp_path, "A") as log:
        async with serve_log(log.cluster, log.data_dir("A"), Notes), log.client() as client:
            await client.activate_version(active)
            with pytest.raises(CommandError) as caught:
                await send(client)
            if needed is None:
                assert not hasattr(caught.value, "__notes__")
            else:
                assert f"`paxos activate {needed}`" in caught.value.__notes__[0]
                await client.activate_version(needed)
                await send(client)
