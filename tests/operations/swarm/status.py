"""Runs `paxos status` in virtual time."""

import asyncio
from argparse import Namespace
from typing import NamedTuple
from unittest.mock import patch

from operations.swarm import threads
from paxos.cli._shell.output import Output
from paxos.cli._status import command as status_command


class Report(NamedTuple):
    error: str
    """It is empty if the command has succeeded."""

    lines: list
    """What else it has printed."""


class _Screen(Output):
    def __init__(self):
        super().__init__(quiet=True)
        self.lines = []

    def print(self, *objects, **_options):
        self.lines += map(str, objects)


def _run_on_this_loop(coroutine):
    return threads.run_coroutine_threadsafe(coroutine).result()


async def run_status(site, cluster, *, compare):
    options = Namespace(watch=None, node=None, compare=compare)
    screen = _Screen()
    with (
        patch.object(asyncio, "run", _run_on_this_loop),
        patch.object(status_command, "cluster_of", lambda _: cluster),
        patch.object(status_command, "with_node_ids", lambda cluster: cluster),
    ):
        code, result = await threads.to_thread(status_command.status, options, screen)
    error = result.get("error", f"exit code {code}") if code else ""
    site.note(f"  paxos status{' --compare' if compare else ''}: {error or 'OK'}")
    return Report(error, screen.lines)
