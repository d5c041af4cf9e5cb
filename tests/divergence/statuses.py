"""Runs `paxos status` against a `Deployment`, in virtual time."""

import asyncio
from argparse import Namespace
from io import StringIO
from typing import NamedTuple
from unittest.mock import patch

from operations.swarm import threads
from paxos.cli._shell.output import Output
from paxos.cli._status import command


class Status(NamedTuple):
    code: int
    error: str
    printed: str
    nodes: dict


async def status(nodes, *, compare=False, node=None):
    def run_on_this_loop(coroutine):
        return threads.run_coroutine_threadsafe(coroutine).result()

    output = Output()
    output.console.file = StringIO()
    options = Namespace(watch=False, node=node, compare=compare)
    with (
        patch.object(asyncio, "run", run_on_this_loop),
        patch.object(command, "cluster_of", lambda _: nodes.log.cluster),
        patch.object(command, "with_node_ids", lambda cluster: cluster),
    ):
        code, result = await threads.to_thread(command.status, options, output)
    return Status(code, result.get("error", ""), output.console.file.getvalue(), result["nodes"])
