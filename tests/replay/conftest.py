"""Runs `player.py` with earlier releases."""

import json
import os
import sys
from contextlib import ExitStack
from functools import cache
from subprocess import PIPE, Popen

import pytest

from paxos.runtime._sockets.listen import free_addresses
from releases import ROOT, source_of


@pytest.fixture(scope="module")
def in_release():
    """Return a function that calls a function of `player.py` in a process of a release."""

    @cache
    def process_of(release):
        source = source_of(release)
        environment = os.environ | {"PYTHONPATH": f"{source}{os.pathsep}{ROOT / 'tests'}"}
        command = [sys.executable, "-m", "replay.player"]
        process = Popen(command, env=environment, stdin=PIPE, stdout=PIPE, text=True)
        processes.enter_context(process)
        assert ask(process, ["location"]).startswith(str(source))
        return process

    with ExitStack() as processes:
        yield lambda release, *call: ask(process_of(release), call)


def ask(process, call):
    process.stdin.write(json.dumps(call) + "\n")
    process.stdin.flush()
    return json.loads(process.stdout.readline())


@pytest.fixture
def cluster_file(tmp_path, request):
    """The file of a cluster. Its only node is A, unless the parameter names others."""
    node_ids = getattr(request, "param", "A")
    text = 'cluster = "shop"\nmode = "log"\n'
    for node_id, address in zip(node_ids, free_addresses(len(node_ids)), strict=True):
        text += f'[nodes.{node_id}]\naddress = "{address}"\n'
    path = tmp_path / "cluster.toml"
    path.write_text(text)
    return str(path)
