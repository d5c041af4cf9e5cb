"""Times each feature through each interface, in turns with etcd or Redis on the same work.

    python benchmarks/breadth.py [--before CHECKOUT] [--only PATTERN] [--scale N | --page FILE]

It needs Linux, `etcd`, `etcdctl` and `redis-server`, and the packages of `requirements/peers.txt`.
Plain Paxos and etcd have three nodes, and the clients talk to the leader. Redis has one, with
`appendfsync always`. The systems take turns of 50 ms, or of one operation if that takes longer.
A time is the median of the rounds, and a ratio is the median of the rounds' ratios.
"""

import argparse
import compileall
import re
import signal
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from decimal import ROUND_CEILING, Context
from functools import partial
from operator import attrgetter, methodcaller
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from breadth_clients import LARGE
from breadth_systems import TEXT, Client, Cost, Etcd, Paxos, Redis, Sizes, System
from report import Row, filled, table

SOURCE = Path(__file__).parent.parent / "src"
MIN_ROUNDS = 3
ORDERS = 20_000

MAX_OPERATIONS = 1000
"""Our limit for the reads and writes of a transaction."""

type Turn = Callable[[Any], Cost]
"""Measures an operation on a system."""


class Feature(NamedTuple):
    """The same work on each of our interfaces, and on a peer."""

    title: str
    ours: Mapping[str, Turn]
    theirs: Turn

    is_new: bool = False
    """Whether the previous release lacks it."""


class Suite(NamedTuple):
    """Features that share their servers. No others run meanwhile."""

    peer: type[System]
    peer_name: str
    features: Sequence[Feature]
    sizes: Sizes = Sizes()


REMOTE = {"asyncio": "with_asyncio", "blocking": "blocking"}
OBJECTS = REMOTE | {"`join`": "joined"}
CLASSES = {"class": "in_memory", "SQLite": "in_sqlite"}
"""The attribute of `Paxos` that is the client of each interface."""


def calls(
    clients: Mapping[str, str], peer: str, title: str, *work: Any, how: Any = Client.turn
) -> Feature:
    """Describe a feature of `breadth_clients.py`. `work` is its operation, size and callers."""

    def turn(client: str, system: System) -> Cost:
        cost: Cost = how(getattr(system, client), *work)
        return cost

    ours = {interface: partial(turn, client) for interface, client in clients.items()}
    return Feature(title, ours, partial(turn, peer))


def commands(title: str, ours: str, theirs: str) -> Feature:
    return Feature(title, {"CLI": methodcaller("command", ours)}, methodcaller("command", theirs))


def procedure(title: str, method: str, interface: str = "CLI") -> Feature:
    return Feature(title, {interface: methodcaller(method)}, methodcaller(method))


on_objects = partial(calls, OBJECTS, "client")
on_remote = partial(calls, REMOTE, "client")
on_classes = partial(calls, CLASSES, "client")
on_limits = partial(calls, {"`limits`": "plugins"}, "plugins")
on_celery = partial(calls, {"Celery": "plugins"}, "plugins")


def scans(orders: int) -> list[Feature]:
    return [
        on_classes(f"query that scans {orders:,} records", "owed", orders, how=Client.scan),
        on_classes(
            f"command that scans {orders:,} records", "pay_largest", orders, how=Client.scan
        ),
    ]


OBJECT_FEATURES = [
    on_objects("get", "get", 100),
    on_objects("get, 8 callers", "get", 100, 8),
    on_objects("get 250 kB", "get", 250_000),
    on_objects("get 10 keys", "get_many", 10),
    on_objects("get 1,000 keys", "get_many", 1000),
    on_objects("copy 100 keys", "copy", 100),
    on_objects("copy 100,000 keys", "copy", LARGE),
    on_objects("copy 10 of 100 keys", "prefix", 100),
    on_objects("copy 10 of 100,000 keys", "prefix", LARGE),
    on_objects("set", "set", 100),
    on_objects("set, 8 callers", "set", 100, 8),
    on_objects("transaction on 2 keys", "transaction", 2),
    on_objects("transaction on 100 keys", "transaction", 100),
    on_objects("count", "counter", 1),
    on_objects("count, 8 callers", "counter", 1, 8),
    on_objects("lock and release", "lock", 1),
    on_objects("lock and release, 8 callers", "lock", 1, 8),
    on_objects("queue 1 job", "queue", 1),
    on_objects("queue 100 jobs", "queue", 100),
    on_remote("connect", "connect", 1),
    # The remaining ones leave work behind: snapshots, compactions and watchers.
    on_objects("write 100 keys", "update", 100),
    on_objects("notify 1 watcher", "watch", 1),
    on_objects("notify 100 watchers", "watch", 100),
    on_objects("mirror 100 keys", "mirror", 100),
    on_objects("mirror 100,000 keys", "mirror", LARGE),
    on_objects("write 10,000 keys", "update", 10_000),
    on_objects("set 250 kB", "set", 250_000),
]
CLASS_FEATURES = [
    on_classes("query", "get", 100),
    on_classes("query, 64 callers", "get", 100, 64),
    on_classes("command", "insert", 100),
    on_classes("command, 64 callers", "insert", 100, 64),
    *scans(ORDERS),
]
ETCD_GET = methodcaller("command", "get values/100")
STATE_FEATURES = [
    Feature("get from a class", {"CLI": Paxos.state}, ETCD_GET, is_new=True),
    Feature("get from SQLite", {"CLI": Paxos.sql}, ETCD_GET, is_new=True),
]
COMMAND_FEATURES = [
    commands("get", "objects get values 100", "get values/100"),
    commands("set", f"objects set text key v --type '{TEXT}'", "put text/key v"),
    commands("status", "status", "endpoint status --cluster"),
    commands("lock", "lock cli -- true", "lock cli true"),
    commands("get 100,000 keys", f"objects get d{LARGE}", f"get --prefix d{LARGE}/ -w json"),
    Feature(
        "dump 100,000 keys",
        {"CLI": Paxos.dump},
        methodcaller("command", "get --prefix '' -w json"),
    ),
    procedure("back up 100,000 keys", "backup"),
    procedure("restore 100,000 keys", "restore"),
    Feature(
        "load 100,000 keys", {"CLI": Paxos.load}, lambda etcd: etcd.client.turn("update", LARGE)
    ),
]
FAULT_FEATURES = [
    procedure("restart with 100,000 keys", "restart"),
    procedure("failover", "failover", "blocking"),
]
PLUGIN_FEATURES = [
    on_limits("fixed window, 1,000 users", "fixed_window", 1000),
    on_limits("fixed window, 1 user, 8 callers", "fixed_window", 1, 8),
    on_limits("sliding window, 1,000 users", "sliding_window", 1000),
    on_limits("moving window, 1,000 users", "moving_window", 1000),
    on_limits("moving window, 1 user", "moving_window", 1),
    on_celery("send a task", "send_task", 1),
    on_celery("run 1 task", "run_tasks", 1),
    on_celery("run 200 tasks", "run_tasks", 200),
]
SUITES = [
    Suite(Etcd, "etcd", OBJECT_FEATURES),
    Suite(Etcd, "etcd", CLASS_FEATURES),
    Suite(Etcd, "etcd", COMMAND_FEATURES),
    Suite(Etcd, "etcd", STATE_FEATURES),
    Suite(Etcd, "etcd", FAULT_FEATURES),
    Suite(Redis, "Redis", PLUGIN_FEATURES),
]


def scaled_suites(scale: int) -> list[Suite]:
    """Return the features with the most bulk, at a multiple of their usual size."""
    jobs = min(100 * scale, MAX_OPERATIONS)
    keys = min(100 * scale, MAX_OPERATIONS // 2)  # each is read and written
    large = LARGE * scale
    on_small_state = [
        on_remote(f"get, {8 * scale} callers", "get", 100, 8 * scale),
        on_remote(f"set, {8 * scale} callers", "set", 100, 8 * scale),
        on_remote(f"transaction on {2 * scale} keys", "transaction", 2 * scale),
        on_remote(f"transaction on {keys:,} keys", "transaction", keys),
        on_remote(f"queue {jobs:,} jobs", "queue", jobs),
        on_remote(f"notify {scale} watchers", "watch", scale),
    ]
    of_classes = [
        on_classes(f"command, {64 * scale:,} callers", "insert", 100, 64 * scale),
        *scans(ORDERS * scale),
    ]
    on_large_state = [
        on_remote(f"copy {large:,} keys", "copy", large),
        procedure(f"restart with {large:,} keys", "restart"),
    ]
    return [
        Suite(Etcd, "etcd", on_small_state, Sizes(transaction=keys, large=keys)),
        Suite(Etcd, "etcd", of_classes),
        Suite(Etcd, "etcd", on_large_state, Sizes(large=large)),
    ]


def take_turns(turns: Sequence[Callable[[], Cost]], seconds: float) -> list[list[Cost]]:
    """Return the costs of each turn, by round. The first round only warms up."""
    for turn in turns:
        turn()
    costs: list[list[Cost]] = [[] for _ in turns]
    order = list(zip(turns, costs, strict=True))
    end = time.monotonic() + seconds
    while len(costs[0]) < MIN_ROUNDS or time.monotonic() < end:
        for turn, results in order:
            results.append(turn())
        order.reverse()  # a turn also pays for the background work of the one before
    return costs


def ratio(ours: Sequence[float], theirs: Sequence[float]) -> float:
    """Return the median of the rounds' ratios, rounded so that it never looks better."""
    ratios = [own / other for own, other in zip(ours, theirs, strict=True)]
    figure = median(ratios)
    digits = 2 if figure < 1 else 3
    return float(Context(digits, ROUND_CEILING).create_decimal(str(figure)))


def rows_of(
    feature: Feature, releases: Sequence[Paxos], peer: System, name: str, options: Any
) -> Iterator[Row]:
    """Measure a feature, and yield a row for each interface."""
    if feature.is_new:
        releases = releases[:1]
    turns = [partial(turn, release) for turn in feature.ours.values() for release in releases]
    costs = take_turns([partial(feature.theirs, peer), *turns], options.seconds)
    figure_of = attrgetter("cpu" if options.cpu else "wall")
    times = ([1000 * figure_of(cost) for cost in each] for each in costs)
    theirs = next(times)
    for interface in feature.ours:
        ours = next(times)
        row: Row = {"Operation": feature.title, "Interface": interface, "Time (ms)": median(ours)}
        if len(releases) > 1:
            before = next(times)
            row |= {"Before (ms)": median(before), "Ratio to before": ratio(ours, before)}
        elif options.before is not None:
            row |= {"Before (ms)": "", "Ratio to before": ""}
        yield row | {"Peer": name, "Peer (ms)": median(theirs), "Ratio": ratio(ours, theirs)}


def selected(features: Sequence[Feature], pattern: str) -> Iterator[Feature]:
    for feature in features:
        ours = {
            interface: turn
            for interface, turn in feature.ours.items()
            if re.search(pattern, f"{feature.title}: {interface.strip('`')}")
        }
        if ours:
            yield feature._replace(ours=ours)


def measure(options: argparse.Namespace) -> Iterator[Row]:
    sources = [SOURCE] if options.before is None else [SOURCE, options.before / "src"]
    for source in sources:
        compileall.compile_dir(source, quiet=1)  # as an installer does
    for suite in SUITES if options.scale is None else scaled_suites(options.scale):
        with ExitStack() as stack:
            releases = [Paxos(stack, suite.sizes, source) for source in sources]
            peer = suite.peer(stack, suite.sizes)
            for feature in selected(suite.features, options.only):
                yield from rows_of(feature, releases, peer, suite.peer_name, options)


def side_by_side(rows: Sequence[Row], interfaces: Sequence[str]) -> list[Row]:
    """Return a row for each operation, with a column of ratios for each of these interfaces."""
    merged: dict[object, Row] = {}
    for row in rows:
        if row["Interface"] in interfaces:
            blank: Row = {"Operation": row["Operation"], f"{row['Peer']} (ms)": row["Peer (ms)"]}
            blank |= dict.fromkeys(interfaces, "")
            merged.setdefault(row["Operation"], blank)[str(row["Interface"])] = row["Ratio"]
    return list(merged.values())


def page_tables(rows: Sequence[Row]) -> str:
    """Return the tables of the manual."""
    groups = [[*OBJECTS], [*CLASSES], ["CLI"], ["`limits`"], ["Celery"]]
    return "\n\n".join(table(side_by_side(rows, interfaces)) for interfaces in groups)


def checkout(text: str) -> Path:
    path = Path(text).absolute()
    if not (path / "src" / "paxos").is_dir():
        raise argparse.ArgumentTypeError(f"{path} has no src/paxos: name the root of a checkout")
    return path


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--before", type=checkout, help="a checkout to compare with")
    parser.add_argument("--only", default="", help="a regular expression for OPERATION: INTERFACE")
    parser.add_argument(
        "--seconds", type=float, default=4, help="per operation, after at least three rounds"
    )
    parser.add_argument(
        "--cpu", action="store_true", help="show the CPU time of all clients and servers"
    )
    parser.add_argument("--scale", type=int, help="run only bulk work, at this many times its size")
    parser.add_argument("--page", type=Path, help="write the ratios to the peers here")
    options = parser.parse_args()
    if options.page is not None and (options.only or options.cpu or options.scale):
        parser.error("--page needs the whole table of wall times: omit --only, --cpu and --scale")
    return options


def main() -> None:
    options = parse_options()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    began = time.monotonic()
    rows: list[Row] = []
    try:
        for row in measure(options):
            rows.append(row)
            progress = table([row]).splitlines()[-1]
            sys.stderr.write(f"{time.monotonic() - began:4.0f} s {' '.join(progress.split())}\n")
    finally:  # an interrupted run still shows its rows
        if rows:
            sys.stdout.write(f"{table(rows)}\n")
    if not rows:
        sys.exit(f"no operation matches {options.only!r}")
    if options.page is not None:
        options.page.write_text(filled(options.page.read_text(), {"breadth": page_tables(rows)}))


if __name__ == "__main__":
    main()
