"""A program that appends to the file `late-imports` each module that it looks for too late.

    python recorded_program.py node ARGUMENTS...   the command `paxos node`
    python recorded_program.py join NODE           an embedded node
    python recorded_program.py connect             a client

The last two use many features once they have read a line, and print `done`.
"""

import logging
import os
import sys
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from uuid import UUID

from paxos import PaxosError, blocking, objects
from paxos.cli import main


class Recorder:
    """The first finder of the import system."""

    @classmethod
    def start(cls):
        if cls not in sys.meta_path:
            sys.meta_path.insert(0, cls)

    @classmethod
    def start_at_bind(cls, event, _arguments):
        if event == "socket.bind":
            cls.start()

    @staticmethod
    def find_spec(name, *_):
        frame = sys._getframe(1)
        while "importlib" in frame.f_code.co_filename:
            frame = frame.f_back
        with Path("late-imports").open("a") as file:
            file.write(f"{name} by {frame.f_code.co_filename}:{frame.f_lineno}\n")


@dataclass
class Row:
    number: UUID
    price: Decimal
    at: datetime


def use_containers(cluster):
    rows = cluster.dict[str, Row]("rows")
    rows.update({f"k{n}": Row(UUID(int=n), Decimal(n), datetime.now(UTC)) for n in range(100)})
    rows.set_ttl("k0", 0.01)
    rows.copy(prefix="k1")
    rows.mirror().copy()
    with closing(rows.watch()) as changes:
        next(changes)
    cluster.set[int]("numbers").add(1)
    cluster.transact(lambda tx: tx.counter("visits").add(tx.counter("visits").get() + 1))
    cluster.list_objects()


def use_leases(cluster):
    with cluster.lock("lock"), cluster.rwlock("shared").read(), cluster.election("chair").lead():
        cluster.dict[str, int]("present").set("me", 1, ephemeral=True)
        cluster.list_locks()
    jobs = cluster.queue[str]("jobs")
    jobs.put("mail")
    jobs.jobs()
    with suppress(KeyError), jobs.take():
        raise KeyError
    jobs.receive().ack()


def make_mistakes(cluster, machine):
    mistakes = [
        lambda: cluster.dict[str, int]("rows").get("k1"),
        lambda: cluster.dict[str, int]("present").set("me", "text"),
        lambda: cluster.dict[str, object]("things"),
        lambda: cluster.queue[int]("empty").receive(timeout=0.01),
        lambda: cluster.call(machine.place.call(1, 2)),
        lambda: cluster.call(machine.place.call("refused")),
        lambda: cluster.call(machine.place.call("bug")),
        cluster.not_ready_reason,
    ]
    for mistake in mistakes:
        try:
            mistake()
        except PaxosError, TimeoutError:
            logging.getLogger("paxos.objects").exception("expected")


def use_everything(cluster, machine):
    use_containers(cluster)
    use_leases(cluster)
    cluster.call(machine.remind.call("tea", 0.01))
    cluster.ask(machine.items.call())
    make_mistakes(cluster, machine)
    for package in (blocking, objects):
        for name in set(package.__all__) - {"ticking", "with_objects"}:  # those are for nodes
            getattr(package, name)


def run(cluster, machine):
    cluster.counter("visits").get()
    Recorder.start()
    print("ready", flush=True)  # noqa: T201 - the test reads it
    while sys.stdin.readline():
        use_everything(cluster, machine)
        if (child := os.fork()) == 0:
            use_everything(cluster, machine)
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
        print("done", flush=True)  # noqa: T201 - as above


if __name__ == "__main__":
    if sys.argv[1] == "node":
        sys.addaudithook(Recorder.start_at_bind)
        sys.exit(main())
    sys.path.insert(0, "")
    from app import Orders

    if sys.argv[1] == "join":
        sys.addaudithook(Recorder.start_at_bind)
        opened = blocking.join("cluster.toml", sys.argv[2], machine=Orders, timeout=90)
    else:
        opened = blocking.connect("cluster.toml", timeout=90)
    with opened:
        run(opened, Orders)
