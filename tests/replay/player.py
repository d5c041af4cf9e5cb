"""Applies logs with whichever release is on the import path."""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Barrier

import paxos
from paxos import blocking
from paxos.codec import MalformedError
from paxos.log import Commands
from paxos.runtime import read_cluster_file
from paxos.state_machine import CommandError, MachineError
from replay.machines import MACHINES, Schedule, Sloppy

try:
    from paxos.state_machine import Replica
except ImportError:  # the oldest releases did not export it
    from paxos.state_machine.replica import Replica


def effect_of(replica, entry):
    """Apply an entry. Return its results, the log's digest, and all bytes of a snapshot."""
    outcomes = replica.apply(replica.applied_below, Commands(tuple(entry)))
    try:
        snapshot = b"".join(replica.snapshot()).hex()
    except MachineError:
        snapshot = None
    return {
        "results": [f"{outcome.verdict.name} {outcome.answer!r}" for outcome in outcomes],
        "digest": replica.digest.hex(),
        "snapshot": snapshot,
    }


def apply(machine, log):
    replica = Replica(MACHINES[machine])
    return [effect_of(replica, map(bytes.fromhex, entry)) for entry in log]


def serve(cluster_file, machine, calls):
    """Run real nodes, and return the results of these calls. None writes to an object."""
    cls = {"Schedule": Schedule, "Sloppy": Sloppy}[machine]
    path = Path(cluster_file)
    node_ids = read_cluster_file(path).addresses
    all_done = Barrier(len(node_ids), timeout=60)

    def run(node_id):
        with blocking.join(path, node_id, machine=cls, timeout=60) as cluster:
            results = [result_of(cluster, cls, call) for call in calls if node_id == "A"]
            all_done.wait()
        return results

    with ThreadPoolExecutor(len(node_ids)) as threads:
        results, *_ = threads.map(run, node_ids)
    return results


def result_of(cluster, cls, call):
    if call is None:
        return cluster.counter("runs").add()
    name, *arguments = call
    method = getattr(cls, name)
    send = cluster.ask if method.kind == "query" else cluster.call
    try:
        return send(method.call(*arguments))
    except (CommandError, MalformedError) as error:
        return str(error)


def fill(cluster_file):
    """Run real nodes, and write the data that `objects.upgrades` expects."""
    path = Path(cluster_file)
    node_ids = read_cluster_file(path).addresses
    all_done = Barrier(len(node_ids), timeout=60)

    def run(node_id):
        with blocking.join(path, node_id) as cluster:
            if node_id == "A":
                cluster.dict[str, int]("stock").set("bolt", 3)
                cluster.dict[str, int]("stock").set("nut", 4)
                cluster.queue[int]("jobs").put(7)
            all_done.wait()

    with ThreadPoolExecutor(len(node_ids)) as threads:
        list(threads.map(run, node_ids))


def location():
    return paxos.__file__


if __name__ == "__main__":
    for line in sys.stdin:
        function, *values = json.loads(line)
        sys.stdout.write(json.dumps(globals()[function](*values)) + "\n")
        sys.stdout.flush()
