"""The files in deploy/ are valid, and their commands start a cluster.

No container engine is needed: the commands run locally, with other addresses and directories.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from subprocess import DEVNULL
from typing import IO, Any

import kubernetes_validate
import pytest
import yaml

from docs.pages import ROOT
from paxos import MisuseError
from paxos.runtime import read_cluster_file, write_cluster_file
from runtime.event_loop import until, with_threads
from runtime.log_loopback import log_loopback
from runtime.loopback import free_addresses
from runtime.metrics.test_health import BESIDE

DEPLOY = ROOT / "deploy"
CONTAINERFILE = (DEPLOY / "container" / "Containerfile").read_text()
BIN = Path(sys.executable).parent
PLACEHOLDER = "<choose a name>"
SECRET = "0123456789abcdef" * 4
TIMEOUT = 120.0
"""Seconds for a start. Only a bug makes it matter."""


@dataclass(frozen=True)
class Deployment:
    """The commands that run the nodes, and the files that they find in /etc/paxos."""

    commands: Mapping[str, list[str]]
    """By node. Each runs on a machine or in a container of its own."""

    files: Mapping[str, str]
    environment: Mapping[str, dict[str, str]]


def of_systemd() -> Deployment:
    unit = (DEPLOY / "systemd" / "paxos@.service").read_text()
    command = re.findall(r"^ExecStart=(.*)$", unit, re.MULTILINE)[0]
    files = {"cluster.toml": (DEPLOY / "systemd" / "cluster.toml").read_text()}
    files["secret"] = SECRET
    return Deployment({name: command.replace("%i", name).split() for name in "ABC"}, files, {})


def of_compose() -> Deployment:
    entry = json.loads(re.findall(r"^ENTRYPOINT (.*)$", CONTAINERFILE, re.MULTILINE)[0])
    services = yaml.safe_load((DEPLOY / "container" / "compose.yaml").read_text())["services"]
    files = {"cluster.toml": (DEPLOY / "container" / "cluster.toml").read_text()}
    commands = {each["command"][0]: entry + each["command"] for each in services.values()}
    variables = {
        each["command"][0]: dict.fromkeys(each["environment"], SECRET) for each in services.values()
    }
    return Deployment(commands, files, variables)


def resources() -> dict[str, dict[str, Any]]:
    text = (DEPLOY / "kubernetes" / "statefulset.yaml").read_text()
    return {each["kind"]: each for each in yaml.safe_load_all(text)}


def of_kubernetes() -> Deployment:
    found = resources()
    spec, files = found["StatefulSet"]["spec"], found["ConfigMap"]["data"]
    (container,) = spec["template"]["spec"]["containers"]
    pods = {files[pod]: pod for pod in (f"paxos-{number}" for number in range(spec["replicas"]))}
    command = container["command"] + container["args"]
    secrets = {
        each["name"]: SECRET for each in container["env"] if "secretKeyRef" in each["valueFrom"]
    }
    variables = {name: {"POD": pod} | secrets for name, pod in pods.items()}
    return Deployment(dict.fromkeys(pods, command), files, variables)


def named(text: str) -> str:
    return text.replace(PLACEHOLDER, "shop")


def start(
    deployment: Deployment,
    name: str,
    command: list[str],
    root: Path,
    stdin: int | IO[bytes] = DEVNULL,
) -> subprocess.Popen[bytes]:
    """Run a command as if on this node's host, which has its own directory."""
    machine = root / name
    machine.mkdir(exist_ok=True)
    places = {
        "/opt/paxos/bin/paxos": f"{BIN}/paxos",
        "/etc/paxos": f"{root}/etc",
        "/var/lib/paxos": str(machine),
        "/data": str(machine),
    }
    for place, here in places.items():
        command = [word.replace(place, here) for word in command]
    own = {"PATH": f"{BIN}:{os.environ['PATH']}", **deployment.environment.get(name, {})}
    with (root / f"{name}.log").open("ab") as log:
        return subprocess.Popen(command, env=os.environ | own, stdin=stdin, stdout=log, stderr=log)


@contextmanager
def running(deployment: Deployment, root: Path) -> Generator[dict[str, subprocess.Popen[bytes]]]:
    """Run all nodes side by side, until all are ready."""
    processes = {}
    try:
        for name, command in deployment.commands.items():
            processes[name] = start(deployment, name, command, root)
        http = [
            BESIDE.at(each)
            for each in read_cluster_file(root / "etc" / "cluster.toml").addresses.values()
        ]
        wait_for(lambda: all(is_ready(page.host, page.port) for page in http), root)
        yield processes
    finally:
        for process in processes.values():
            process.kill()
            process.wait()


def wait_for(fact: Callable[[], bool], root: Path) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not fact():
        logs = "\n".join(path.read_text() for path in sorted(root.glob("*.log")))
        assert time.monotonic() < deadline, logs
        time.sleep(0.05)


def is_ready(host: str, port: int) -> bool:
    try:
        with urllib.request.urlopen(f"http://{host}:{port}/readyz", timeout=5) as answer:
            return answer.status == 200
    except urllib.error.HTTPError as refusal:
        refusal.close()
        return False
    except OSError:
        return False


@contextmanager
def installed(deployment: Deployment, root: Path) -> Generator[Callable[..., str]]:
    """Write the files, with addresses of this machine. Yields what runs a `paxos` command."""
    etc = root / "etc"
    etc.mkdir()
    for name, text in deployment.files.items():
        (etc / name).write_text(named(text))
    file = etc / "cluster.toml"
    cluster = read_cluster_file(file)

    def paxos(*words: str) -> str:
        command = [str(BIN / "paxos"), *words, "--cluster", str(file)]
        return subprocess.check_output(
            command, text=True, env=os.environ | {"PAXOS_SECRET": SECRET}
        )

    with free_addresses(3) as addresses:
        here = dict(zip(cluster.addresses, addresses, strict=True))
        write_cluster_file(file, replace(cluster, addresses=here, binds={}, http=BESIDE))
        yield paxos


@pytest.mark.long
@pytest.mark.parametrize("read", [of_systemd, of_compose, of_kubernetes])
def test_three_nodes_start_from_the_files(tmp_path: Path, read: Callable[[], Deployment]) -> None:
    """They start together, with their secret, and restart from their data directories."""
    deployment = read()
    with installed(deployment, tmp_path) as paxos:
        for value in ("hot", "cold"):
            with running(deployment, tmp_path) as processes:
                if value == "cold":
                    assert paxos("get", "tea") == "hot\n"
                paxos("put", "tea", value)
                for process in processes.values():
                    process.send_signal(signal.SIGTERM)
                assert [process.wait(TIMEOUT) for process in processes.values()] == [0, 0, 0]


@pytest.mark.long
def test_pods_restore_a_backup_with_the_documented_script(tmp_path: Path) -> None:
    page = (ROOT / "docs/operate/deploy.md").read_text()
    (script,) = re.findall(r"-- sh -c '([^']*)' < shop.backup", page)
    deployment, backup = of_kubernetes(), tmp_path / "shop.backup"
    with installed(deployment, tmp_path) as paxos:
        with running(deployment, tmp_path):
            paxos("put", "tea", "hot")
            paxos("backup", str(backup))
        file = tmp_path / "etc" / "cluster.toml"
        file.write_text(file.read_text().replace('"shop"', '"shop-2"'))
        for name in deployment.commands:
            with backup.open("rb") as stdin:
                restoring = start(deployment, name, ["sh", "-c", script], tmp_path, stdin)
            assert restoring.wait(TIMEOUT) == 0, (tmp_path / f"{name}.log").read_text()
        with running(deployment, tmp_path):
            assert paxos("get", "tea") == "hot\n"


@pytest.mark.parametrize("read", [of_systemd, of_kubernetes])
def test_no_cluster_starts_until_it_has_a_name(
    tmp_path: Path, read: Callable[[], Deployment]
) -> None:
    (tmp_path / "cluster.toml").write_text(read().files["cluster.toml"])
    with pytest.raises(MisuseError, match=f"'{PLACEHOLDER}' is not a valid name"):
        read_cluster_file(tmp_path / "cluster.toml")


def test_kubernetes_knows_every_field() -> None:
    for resource in resources().values():
        kubernetes_validate.validate(resource, "1.33", strict=True)


def test_pods_find_each_other_before_they_are_ready() -> None:
    found = resources()
    assert found["StatefulSet"]["spec"]["podManagementPolicy"] == "Parallel"
    assert found["Service"]["spec"]["publishNotReadyAddresses"]


def test_kubernetes_does_not_replace_pods_while_another_is_down() -> None:
    assert resources()["StatefulSet"]["spec"]["updateStrategy"] == {"type": "OnDelete"}
    page = (ROOT / "docs/operate/deploy.md").read_text()
    assert "kubectl rollout" not in page, "it refuses a StatefulSet with OnDelete"


def test_tainted_hosts_do_not_count_in_the_topology_spread() -> None:
    pod = resources()["StatefulSet"]["spec"]["template"]["spec"]
    over_hosts, _ = pod["topologySpreadConstraints"]
    assert over_hosts["nodeTaintsPolicy"] == "Honor"


def test_pods_spread_over_zones_but_need_none() -> None:
    template = resources()["StatefulSet"]["spec"]["template"]
    _, over_zones = template["spec"]["topologySpreadConstraints"]
    assert over_zones["topologyKey"] == "topology.kubernetes.io/zone"
    assert over_zones["whenUnsatisfiable"] == "ScheduleAnyway"
    assert over_zones["labelSelector"]["matchLabels"] == template["metadata"]["labels"]


@pytest.mark.parametrize("read", [of_systemd, of_compose, of_kubernetes])
def test_another_host_can_scrape_the_nodes(tmp_path: Path, read: Callable[[], Deployment]) -> None:
    (tmp_path / "cluster.toml").write_text(named(read().files["cluster.toml"]))
    assert read_cluster_file(tmp_path / "cluster.toml").http.host == "::"


@pytest.mark.parametrize("read", [of_compose, of_kubernetes])
def test_containers_listen_on_ipv6_and_ipv4(tmp_path: Path, read: Callable[[], Deployment]) -> None:
    (tmp_path / "cluster.toml").write_text(named(read().files["cluster.toml"]))
    cluster = read_cluster_file(tmp_path / "cluster.toml")
    assert {cluster.http.host, *(cluster.bind(name).host for name in "ABC")} == {"::"}


def services() -> list[dict[str, Any]]:
    text = (DEPLOY / "container" / "compose.yaml").read_text()
    return list(yaml.safe_load(text)["services"].values())


def test_no_two_services_build_the_same_tag() -> None:
    tags = [service["image"] for service in services() if {"build", "image"} <= service.keys()]
    assert len(tags) == len(set(tags))


def test_containers_start_again_after_a_reboot() -> None:
    """A node exits with 0 on SIGTERM, so `on-failure` would not start it."""
    page = (ROOT / "docs/operate/deploy.md").read_text()
    assert re.findall(r"docker run .*--restart (\S+)", page) == ["unless-stopped"]
    assert {service["restart"] for service in services()} == {"unless-stopped"}


@pytest.mark.long
@with_threads
async def test_the_health_check_of_compose_reports_readiness_and_ignores_proxies(
    tmp_path: Path,
) -> None:
    *_, script = services()[0]["healthcheck"]["test"]
    with log_loopback(tmp_path, "AB") as log, free_addresses(1) as (proxy,):
        shop = log.with_cluster(http=BESIDE)
        address = BESIDE.at(shop.cluster.addresses["A"])
        script = script.replace("8000", str(address.port)).replace("127.0.0.1", address.host)

        async def check() -> int:
            command, env = [sys.executable, "-c", script], {"http_proxy": f"http://{proxy}"}
            return await asyncio.to_thread(subprocess.call, command, env=env)

        async with shop.serve("A") as server:
            assert await check() == 1
            async with shop.serve("B"):
                await until(lambda: not server.not_ready_reason())
                assert await check() == 0


def test_no_deployment_file_bootstraps_a_cluster_again() -> None:
    for path in DEPLOY.rglob("*"):
        assert path.is_dir() or "paxos init" not in path.read_text(), path


def tool(name: str, package: str) -> str:
    """The path of a program. Skips the test if it is missing."""
    found = shutil.which(name)
    if found is None:
        pytest.skip(f"there is no {name}: install {package}")
    return found


@pytest.mark.long
def test_systemd_reads_the_unit(tmp_path: Path) -> None:
    unit = (DEPLOY / "systemd" / "paxos@.service").read_text()
    here = tmp_path / "paxos@A.service"
    here.write_text(unit.replace("/opt/paxos/bin", str(BIN)))
    verify = [tool("systemd-analyze", "systemd"), "verify", "--man=no", str(here)]
    checked = subprocess.run(verify, capture_output=True, text=True, check=False)
    assert str(here.name) not in checked.stderr, checked.stderr
    assert checked.returncode == 0


@pytest.mark.long
def test_compose_keeps_each_data_directory_in_a_volume() -> None:
    compose = tool("docker-compose", "it from conda-forge")
    if subprocess.check_output([compose, "version", "--short"]).startswith(b"1."):
        pytest.skip("docker-compose is of version 1, which knows no `name`: install a newer one")
    read = [compose, "config", "--format", "json"]
    found = json.loads(subprocess.check_output(read, cwd=DEPLOY / "container"))
    kept = [
        (volume["source"], volume["target"])
        for service in found["services"].values()
        for volume in service["volumes"]
        if volume["type"] == "volume"
    ]
    assert kept == [(name, "/data") for name in found["volumes"]]


@pytest.mark.long
def test_the_image_is_built_from_what_it_copies(tmp_path: Path) -> None:
    """The commands of the first stage, in a directory with only what that stage copies."""
    source, place = tmp_path / "source", tmp_path / "opt" / "paxos"
    source.mkdir()
    first = CONTAINERFILE.split("\nFROM ")[1]
    for *copied, to in (line.split() for line in re.findall(r"^COPY (.*)$", first, re.MULTILINE)):
        for name in copied:
            if (ROOT / name).is_dir():
                shutil.copytree(ROOT / name, source / to)
            else:
                (source / to).mkdir(exist_ok=True)
                shutil.copy(ROOT / name, source / to)
    path = f"{BIN}:{os.environ['PATH']}"
    for command in re.findall(r"^RUN (.*)$", first, re.MULTILINE):
        here = command.replace("/opt/paxos", str(place))
        subprocess.run(here, shell=True, cwd=source, env=os.environ | {"PATH": path}, check=True)  # noqa: S602 - as a container does
    program = "import paxos.cli, paxos.runtime._metrics.prometheus, uvloop; print(paxos.__file__)"
    found = subprocess.check_output([place / "bin" / "python", "-c", program], text=True)
    assert found.startswith(str(place))
