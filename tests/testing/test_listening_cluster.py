"""With `listen=True`, an application's own `connect` reaches the test cluster."""

import os
import socket
import subprocess
import sys

import pytest

from docs.pages import ROOT
from paxos import blocking, objects
from paxos.runtime import find_cluster
from paxos.testing import AsyncLocalCluster, LocalCluster, run_in_virtual_time
from support.hosts import poll

listening = pytest.mark.paxos_cluster(listen=True)


@listening
def test_a_client_and_the_test_share_their_objects(paxos_cluster):
    with blocking.connect(timeout=60) as app:
        flags = app.dict[str, bool]("flags").mirror()
        paxos_cluster.dict[str, bool]("flags").set("beta", True)
        poll(lambda: flags.get("beta"))
        with app.lock("invoices"):
            assert len(paxos_cluster.contenders("invoices")) == 1


@pytest.mark.long
@listening
@pytest.mark.parametrize("fault", ["stop", "crash", "cut"])
def test_a_client_follows_a_failover(paxos_cluster, fault):
    with blocking.connect(timeout=60) as app:
        hits = app.counter("hits")
        hits.add()
        getattr(paxos_cluster, fault)(paxos_cluster.leader)
        assert hits.add() == 2


@pytest.mark.long
@listening
def test_the_application_can_be_cut_off(paxos_cluster):
    with blocking.connect(timeout=0.5) as impatient, blocking.connect(timeout=60) as patient:
        paxos_cluster.cut("app")
        with pytest.raises(blocking.UnreachableError):
            impatient.counter("hits").get()
        paxos_cluster.heal()
        assert patient.counter("hits").add() == 1


def test_the_ports_close_with_the_cluster_even_if_a_client_is_connected():
    with LocalCluster(listen=True) as cluster:
        app = blocking.connect(cluster.url, timeout=60)
        app.counter("hits").add()
        addresses = find_cluster(cluster.url).addresses.values()
    app.close()
    for address in addresses:
        socket.create_server((address.host, address.port)).close()


def test_an_asynchronous_cluster_can_listen():
    async def main():
        async with (
            AsyncLocalCluster(listen=True) as cluster,
            objects.connect(cluster.url, timeout=60) as app,
        ):
            await app.counter("hits").add()
            assert await cluster.counter("hits").get() == 1

    run_in_virtual_time(main())


def test_a_cluster_without_ports_says_how_to_get_a_url(paxos_cluster):
    with pytest.raises(blocking.MisuseError, match="listen=True"):
        _ = paxos_cluster.url


@pytest.mark.long
def test_the_documented_tests_of_web_applications_pass(tmp_path):
    page = (ROOT / "docs/objects/test-your-application.md").read_text()
    (code,) = [block for block in page.split("```") if "def test_fastapi" in block]
    code = code.removeprefix("python") + "\ntest_django_again = test_django\n"
    (tmp_path / "test_app.py").write_text(code)
    path = os.pathsep.join([str(ROOT / "examples"), *sys.path[1:]])
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q"],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": path},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout
    assert "3 passed" in done.stdout
