"""The election loop of the manual stands again after anything that the cluster can do to it."""

import asyncio
import logging
import re
import textwrap

import pytest

from docs.pages import ROOT
from objects.local import in_virtual_time, until
from paxos import objects
from paxos.testing import AsyncLocalCluster


def loop_of_the_page(cluster, schedule):
    page = (ROOT / "docs/objects/locks.md").read_text()
    (loop,) = re.findall(r"^    while True:\n(?:    .*\n)+", page, re.MULTILINE)
    names = {name: getattr(objects, name) for name in objects.__all__}
    names |= {"asyncio": asyncio, "log": logging, "cluster": cluster, "schedule": schedule}
    exec("async def stand():\n" + textwrap.indent(textwrap.dedent(loop), "    "), names)  # noqa: S102 - the page's code
    return names["stand"]()


@pytest.mark.parametrize("call", ["read", "write", "fenced write", "none"])
@pytest.mark.parametrize("fault", ["outage", "force_release"])
@in_virtual_time
async def test_the_leader_stands_again(call, fault):
    terms = []

    async def schedule():
        (claim,) = await worker.contenders("scheduler")
        terms.append(claim)
        held = objects.HeldLock("scheduler", claim.token)
        runs = worker.counter("runs")
        while True:
            if call == "read":
                await runs.get()
            elif call != "none":
                await runs.add(holding=held if call == "fenced write" else None)
            await asyncio.sleep(0.5)

    async with AsyncLocalCluster() as cluster, cluster.connect("worker") as worker:
        worker.timeout = 2  # so that a call fails before the lease ends
        standing = asyncio.create_task(loop_of_the_page(worker, schedule))
        await until(lambda: terms)
        if fault == "outage":
            cluster.cut("worker")
            await asyncio.sleep(20)
            cluster.heal()
        else:
            await cluster.force_release(terms[0])
        await until(lambda: len(terms) == 2)
        standing.cancel()
