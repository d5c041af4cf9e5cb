"""A newcomer follows the README and the job queue guide on one cluster."""

import os
import re
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest

from docs.pages import ROOT
from paxos import Quorums
from paxos.runtime import Cluster, write_cluster_file
from runtime.loopback import free_addresses


def programs_of(page):
    return re.findall(
        r"^```python\n(.*?)^```$", (ROOT / page).read_text(), re.DOTALL | re.MULTILINE
    )


@contextmanager
def running(directory, program, *arguments):
    with subprocess.Popen(
        [sys.executable, "-u", "-c", program, *arguments],
        cwd=directory,
        env=os.environ | {"PAXOS_CLUSTER": "cluster.toml"},
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.long
def test_the_first_pages_work_in_order_on_three_nodes(tmp_path):
    (shop,) = [program for program in programs_of("README.md") if "async with join(" in program]
    worker, producer, *_ = programs_of("docs/objects/queues.md")

    with free_addresses(3) as addresses, ExitStack() as stack:
        members = dict(zip("ABC", addresses, strict=True))
        cluster = Cluster("shop", members, Quorums.majority("ABC"), is_log=True)
        write_cluster_file(tmp_path / "cluster.toml", cluster)
        nodes = [stack.enter_context(running(tmp_path, shop, name)) for name in "ABC"]
        for node in nodes:
            assert "A 3\n" in node.stdout

        with running(tmp_path, producer) as process:
            assert process.wait() == 0
        with running(tmp_path, worker) as process:
            assert "hello\n" in process.stdout


@pytest.mark.long
def test_the_first_class_runs_on_three_nodes(tmp_path):
    page = "docs/your-class/write-a-state-machine.md"
    inventory, *_, service = programs_of(page)
    (cluster_file,) = re.findall(r"```toml\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    with free_addresses(3) as addresses, ExitStack() as stack:
        for port, address in enumerate(addresses, 7001):
            cluster_file = cluster_file.replace(f'"127.0.0.1:{port}"', f'"{address}"')
        (tmp_path / "cluster.toml").write_text(cluster_file)
        program = inventory + service
        nodes = [stack.enter_context(running(tmp_path, program, name)) for name in "ABC"]
        for node in nodes:
            assert "9 bolts\n" in node.stdout
