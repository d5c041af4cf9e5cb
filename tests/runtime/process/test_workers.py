"""A worker process that a node's program has forked, and that lives on when the node is killed."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from paxos import Quorums
from paxos.runtime import Address, Cluster, create_store, serve_log, write_cluster_file
from paxos.state_machine._classes.key_values import KeyValues
from runtime.event_loop import in_real_time
from runtime.loopback import free_addresses

PROGRAM = """
import asyncio, os, sys, time
from pathlib import Path
from paxos.state_machine._classes.key_values import KeyValues
from paxos.runtime import read_cluster_file, serve_log

async def main():
    top = Path(sys.argv[1])
    async with serve_log(read_cluster_file(top / "cluster.toml"), top / "A", KeyValues):
        before = len(os.listdir("/dev/fd"))
        print("listens", flush=True)
        while len(os.listdir("/dev/fd")) == before:
            await asyncio.sleep(0.01)
        if (worker := os.fork()) == 0:
            time.sleep(60)
        print(worker, flush=True)
        await asyncio.sleep(60)

asyncio.run(main())
"""


@pytest.mark.long
@in_real_time
async def test_a_worker_that_outlives_its_node_holds_none_of_its_resources(tmp_path: Path) -> None:
    with free_addresses(1) as (address,):
        await _outlive(tmp_path, address)


async def _outlive(directory: Path, address: Address) -> None:
    cluster = Cluster("c", {"A": address}, Quorums.majority("A"), is_log=True)
    write_cluster_file(directory / "cluster.toml", cluster)
    create_store(cluster, "A", directory / "A")
    command = [sys.executable, "-W", "ignore", "-c", PROGRAM, str(directory)]
    with subprocess.Popen(  # noqa: ASYNC220 - nothing else runs here
        command, stdout=subprocess.PIPE, text=True
    ) as program:
        assert program.stdout is not None
        assert program.stdout.readline() == "listens\n"
        with socket.create_connection((address.host, address.port), timeout=30) as client:
            worker = int(program.stdout.readline())
            program.kill()
            program.wait()
            try:
                assert client.recv(1) == b""  # the connection has ended
                async with serve_log(cluster, directory / "A", KeyValues):
                    pass  # so has the hold on the directory and on the port
            finally:
                os.kill(worker, signal.SIGKILL)
