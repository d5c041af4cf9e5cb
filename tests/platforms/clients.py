"""Passes each line of standard input from the blocking client to the asyncio one, and back."""

import asyncio
import logging
import sys

from paxos import blocking, objects


async def main(other: blocking.ObjectCluster) -> None:
    async with objects.connect("cluster.toml", timeout=60) as cluster:
        while word := (await asyncio.to_thread(sys.stdin.readline)).strip():
            await asyncio.to_thread(other.dict[str, str]("words").set, "there", word)
            words = cluster.dict[str, str]("words")
            async with cluster.lock("words"):
                there = await words.get("there")
                await words.set("back", there)
            back = other.dict[str, str]("words").get("back")
            print(there, back, flush=True)  # noqa: T201 - the check reads it


logging.disable(logging.WARNING)
with blocking.connect("cluster.toml", timeout=60) as connected:
    asyncio.run(main(connected))
