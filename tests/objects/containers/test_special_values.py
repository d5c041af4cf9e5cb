"""No name or value that a user chooses has a second meaning."""

import asyncio
from typing import Any

import pytest

from objects.local import on_local_nodes, until
from paxos import MisuseError
from paxos.testing import LocalCluster


@pytest.mark.parametrize("kind", [Any, Any | str])
def test_none_does_not_remove_a_key_of_a_dict_that_can_hold_it(kind):
    with LocalCluster(nodes="A") as cluster:
        seats = cluster.dict[str, kind]("seats")
        assert seats.compare_and_set("1a", None, "ann")
        with pytest.raises(MisuseError, match="None could mean"):
            seats.compare_and_set("1a", "ann", None)
        assert seats.copy() == {"1a": "ann"}


@on_local_nodes
async def test_no_name_stops_the_mirror_of_another_dict(local):
    await local.counter("\0no object").add()
    files = local.dict[int, bytes]("files")
    mirror = await files.mirror()
    await asyncio.gather(*(files.set(number, bytes(60_000)) for number in range(30)))
    await until(lambda: len(mirror) == 30)
