"""Real processes under crashes, partitions, membership changes and restores, with TLS."""

import itertools
import json
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from etcd_cluster import BROKEN, RequestError, b64, eventually, text
from paxos_etcd import errors

FAILURES = (*BROKEN, RequestError, json.JSONDecodeError)
PREFIX = {"key": b64("k"), "range_end": b64("l")}
TTL = 2


class Workload:
    """Clients that record what they see."""

    def __init__(self, cluster, seed):
        self.cluster = cluster
        self.seed = seed
        self.stop = threading.Event()
        self.history = []
        self.events = []
        self.acknowledged = {}
        self.lease_ages = []
        self._numbers = itertools.count()

    def node(self, rng):
        return self.cluster[rng.choice(list(self.cluster.processes))]

    def record(self, process, kind, **fields):
        self.history.append({"process": process, "type": kind, **fields})

    def operate(self, number):
        rng = random.Random(f"{self.seed} {number}")
        process = next(self._numbers)
        seen = {}
        while not self.stop.is_set():
            key = f"k{rng.randrange(3)}"
            value = str(next(self._numbers))
            kind = rng.choice(["get", "put", "cas"] if seen.get(key) else ["get", "put"])
            argument = {"get": None, "put": value, "cas": [seen.get(key), value]}[kind]
            self.record(process, "invoke", f=kind, key=key, value=argument)
            try:
                result = self._perform(self.node(rng), kind, key, value, seen)
            except FAILURES:
                self.record(process, "fail" if kind == "get" else "info")
                process = next(self._numbers)
                self.stop.wait(0.1)
            else:
                self.record(process, "ok", value=result)

    def _perform(self, node, kind, key, value, seen):
        if kind == "get":
            seen[key] = node.get(key, timeout=2)
            return seen[key]
        compare = (
            [{"key": b64(key), "target": "VALUE", "value": b64(seen[key])}] if kind == "cas" else []
        )
        put = {"request_put": {"key": b64(key), "value": b64(value)}}
        response = node("kv/txn", timeout=2, compare=compare, success=[put])
        if "succeeded" in response:
            self.acknowledged[int(response["header"]["revision"])] = key, value
        return "succeeded" in response if kind == "cas" else value

    def watch(self, revision):
        """Watch all keys, and resume on any node after a failure."""
        rng = random.Random(self.seed)
        while not self.stop.is_set():
            with suppress(*FAILURES):
                watch = self.node(rng).watch(
                    1, key=b64("\0"), range_end=b64("\0"), start_revision=revision
                )
                for document in watch:
                    if "error" in document:  # a node without a vote refuses watches
                        break
                    for event in document["result"].get("events", ()):
                        revision = int(event["kv"]["mod_revision"]) + 1
                        self.events.append(
                            (
                                revision - 1,
                                text(event["kv"]["key"]),
                                text(event["kv"].get("value", "")),
                            )
                        )
            self.stop.wait(0.05)

    def let_leases_expire(self):
        """Record how long after its last renewal was sent each lease was first seen to be gone."""
        rng = random.Random(self.seed)
        while not self.stop.is_set():
            with suppress(*FAILURES):
                lease = self.node(rng)("lease/grant", timeout=2, TTL=TTL)["ID"]
                self.stop.wait(rng.random())
                renewed = time.monotonic()
                is_alive = "TTL" in self.node(rng)("lease/keepalive", timeout=2, ID=lease)["result"]
                while is_alive and not self.stop.wait(0.05):
                    with suppress(*FAILURES):
                        if (
                            self.node(rng)("lease/timetolive", timeout=1, ID=lease).get("TTL")
                            == "-1"
                        ):
                            self.lease_ages.append(time.monotonic() - renewed)
                            break

    def make_progress(self):
        writes = len(self.acknowledged)
        leases = len(self.lease_ages)
        eventually(
            lambda: len(self.acknowledged) > writes + 20 and len(self.lease_ages) > leases, 120
        )


def test_clients_see_one_history_through_all_faults(new_cluster):
    seed = random.randrange(1 << 32)
    print("seed", seed)  # noqa: T201 - pytest shows it after a failure
    cluster = new_cluster(tls=True, proxied=True, options=["--keep-revisions=0"])
    load = Workload(cluster, seed)
    with ThreadPoolExecutor(6) as pool:
        clients = [pool.submit(load.operate, number) for number in range(4)]
        clients += [pool.submit(load.watch, 2), pool.submit(load.let_leases_expire)]
        try:
            load.make_progress()
            cluster.isolated = cluster.leader()
            load.make_progress()
            cluster.isolated = None
            cluster.kill(killed := cluster.leader())
            load.make_progress()
            cluster.start(killed)
            cluster.joining.append("D")
            cluster.write_file()
            cluster.start("D")
            eventually(lambda: cluster[killed]("kv/range", **PREFIX))
            cluster.paxos(
                "members", "--add=D", f"--remove={(removed := cluster.leader())}", "--timeout=60"
            )
            assert cluster.processes[removed].wait(60) == 0
            cluster.kill(removed)
            load.make_progress()
            last = max(load.acknowledged.copy())
            eventually(lambda: load.events[-1][0] >= last)
        finally:
            load.stop.set()
            for client in clients:
                client.result()  # a client's error may be the reason for a timeout above
    (cluster.root / "history.jsonl").write_text("\n".join(map(json.dumps, load.history)))
    cluster.paxos("check", "history.jsonl", "--model=kv")
    assert [event[0] for event in load.events] == list(range(2, len(load.events) + 2))
    assert {(r, *write) for r, write in load.acknowledged.items() if r <= last} <= {*load.events}
    assert min(load.lease_ages) >= TTL


def test_an_isolated_node_ends_watches_that_require_a_leader(new_cluster):
    cluster = new_cluster(proxied=True)
    cluster["A"].put("key", "value")
    assert cluster["A"].get("key") == "value"
    with closing(
        cluster["A"].watch(headers={"Grpc-Metadata-hasleader": "true"}, **PREFIX)
    ) as watch:
        next(watch)
        cluster.isolated = "A"
        assert next(watch)["error"]["message"] == errors.NO_LEADER
    assert cluster["A"].get("key", serializable=True) == "value"
    with pytest.raises(RequestError, match=errors.TIMED_OUT):
        cluster["A"].get("key")


def test_a_restore_keeps_the_keys_ends_the_leases_and_cancels_old_watches(new_cluster):
    cluster = new_cluster()
    cluster["A"].put("kept", "1")
    cluster["A"].put("leased", "1", lease=cluster["A"]("lease/grant", TTL=600)["ID"])
    cluster.paxos("backup", "etcd.backup")
    lost = cluster["A"].put("lost", "1")
    cluster.name = "restored"
    cluster.write_file()
    for name in "ABC":
        cluster.kill(name)
        cluster.paxos("restore", "etcd.backup", f"--node={name}", f"restored-{name}")
    node = cluster.start_all()["B"]
    assert [node.get(key) for key in ("kept", "leased", "lost")] == ["1", None, None]
    with closing(node.watch(start_revision=lost + 1, **PREFIX)) as watch:
        next(watch)
        assert int(next(watch)["result"]["compact_revision"]) > lost
