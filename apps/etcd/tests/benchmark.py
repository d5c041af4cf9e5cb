"""The figures that depend on the machine: `python apps/etcd/tests/benchmark.py [NAME ...]`.

Each benchmark starts real nodes on loopback. They need Linux, and `cost` needs etcd.
"""

import argparse
import io
import json
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack, closing, contextmanager, redirect_stdout
from itertools import product
from pathlib import Path
from statistics import median

sys.path.insert(1, str(Path(__file__).parents[3] / "tests"))  # as pytest does

from etcd_cluster import PAXOS_ETCD, RealCluster, StaticCluster, b64
from http2_client import Http2
from paxos_etcd.schema import messages

RANGE = "/etcdserverpb.KV/Range"
CALLS = {
    "put": ("/etcdserverpb.KV/Put", lambda key: messages.PutRequest(key=key, value=bytes(256))),
    "linearizable get": (RANGE, lambda key: messages.RangeRequest(key=key)),
}
ROUNDS = {1: 15, 64: 5}
"""How many rounds a turn has, by the number of calls at a time."""

TURNS = 50
IDLE_SECONDS = 4


@contextmanager
def running(cluster):
    try:
        yield cluster.start_all()
    finally:
        with redirect_stdout(io.StringIO()):  # it would print the logs
            cluster.close()


def term(node):
    return int(node("kv/range", key=b64("barrier"))["header"]["raft_term"])


class Meter:
    """Measures the CPU time that all nodes of a cluster spend on calls to its leader."""

    def __init__(self, cluster, stack):
        self._pids = [process.pid for process in cluster.processes.values()]
        self._client = stack.enter_context(Http2(cluster[cluster.leader()]))
        before = self._used()
        time.sleep(IDLE_SECONDS)
        self._idle_share = (self._used() - before) / IDLE_SECONDS

    def _used(self):
        files = [
            file for pid in self._pids for file in Path(f"/proc/{pid}").glob("task/*/schedstat")
        ]
        return sum(int(file.read_text().split()[0]) for file in files) / 1e9

    def seconds_per_call(self, name, at_once):
        path, request = CALLS[name]
        client = self._client
        before = self._used()
        started = time.monotonic()
        for _ in range(ROUNDS[at_once]):
            streams = [client.start(path, request(b"%d" % key)) for key in range(at_once)]
            assert {client.status(stream) for stream in streams} == {0}
        idle = self._idle_share * (time.monotonic() - started)
        return (self._used() - before - idle) / (ROUNDS[at_once] * at_once)


def cost(root):
    """Yield the table of CPU time per call, relative to etcd."""
    samples = defaultdict(list)
    with ExitStack() as stack:
        meters = {}
        for store, program in ("etcd", ["etcd"]), ("paxos", PAXOS_ETCD):
            cluster = stack.enter_context(running(StaticCluster(root / store, program)))
            meters[store] = Meter(cluster, stack)
        for _, name, at_once, store in product(range(TURNS), CALLS, ROUNDS, meters):
            samples[name, at_once, store].append(meters[store].seconds_per_call(name, at_once))
    yield "| Call | 1 at a time | 64 at a time |"
    yield "|---|--:|--:|"
    for name in CALLS:
        cells = [name]
        for at_once in ROUNDS:
            ratio = median(samples[name, at_once, "paxos"]) / median(samples[name, at_once, "etcd"])
            cells.append(f"{ratio:.2f}")
        yield f"| {' | '.join(cells)} |"


def lists(root):
    """200 clients list 2,000 keys at once, half of them over gRPC and half as JSON."""
    with running(RealCluster(root)) as cluster, ExitStack() as stack:
        cluster["A"].fill(2000)
        leader = cluster[cluster.leader()]
        grpc = [stack.enter_context(Http2(leader)) for _ in range(100)]
        gateway = [stack.enter_context(closing(leader.connect())) for _ in range(100)]
        before = term(leader)
        started = time.monotonic()
        for client, connection in zip(grpc, gateway, strict=True):
            client.h2.increment_flow_control_window(1 << 20)
            client.start(RANGE, messages.RangeRequest(key=b"k", range_end=b"l"))
            client.flush()
            request = {"key": b64("k"), "range_end": b64("l")}
            connection.request("POST", "/v3/kv/range", json.dumps(request))
        for client, connection in zip(grpc, gateway, strict=True):
            assert client.status(1) == 0
            assert len(client.messages(1, messages.RangeResponse)[0].kvs) == 2000
            assert connection.getresponse().read().count(b'"key"') == 2000
        seconds = time.monotonic() - started
        yield f"200 lists of 2,000 keys: {seconds:.1f} s, {term(leader) - before} leader changes"


def leases(root):
    """One stream to a follower renews 1,000 leases three times per TTL. Nodes are 50 ms apart."""
    ttl = 6
    ids = range(1, 1001)
    with running(RealCluster(root, proxied=True)) as cluster:
        follower = cluster[min({*"ABC"} - {cluster.leader()})]
        cluster.delay = 0.05
        with Http2(follower) as client:
            grant = "/etcdserverpb.Lease/LeaseGrant"
            grants = [client.start(grant, messages.LeaseGrantRequest(ID=id, TTL=ttl)) for id in ids]
            assert {client.status(stream) for stream in grants} == {0}
            stream = client.open("/etcdserverpb.Lease/LeaseKeepAlive")
            durations = []
            for _ in range(9):
                started = time.monotonic()
                for id in ids:
                    client.send(stream, messages.LeaseID(ID=id))
                client.wait(lambda: len(client.messages(stream, messages.Empty)) == len(ids))
                client.data[stream].clear()
                durations.append(time.monotonic() - started)
                time.sleep(max(0, ttl / 3 - durations[-1]))
        lost = len(ids) - len(follower("lease/leases").get("leases", ()))
        yield f"1,000 leases of {ttl} s: {lost} expired, slowest round {max(durations):.2f} s"


BENCHMARKS = {"cost": cost, "lists": lists, "leases": leases}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(BENCHMARKS))
    names = parser.parse_args().names or BENCHMARKS
    if unknown := set(names) - BENCHMARKS.keys():
        parser.error(f"there is no benchmark {min(unknown)}, only {', '.join(BENCHMARKS)}")
    for name in names:
        with tempfile.TemporaryDirectory() as root:
            for line in BENCHMARKS[name](Path(root)):
                print(line, flush=True)  # noqa: T201 - the result


if __name__ == "__main__":
    main()
