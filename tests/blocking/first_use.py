"""A program whose threads use the blocking API for the first time, all at once.

Its arguments are a cluster file and a seed, which also selects the entry point to start with.
"""

import random
import sys
import threading
import time
import typing
from concurrent.futures import ThreadPoolExecutor
from dataclasses import make_dataclass
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

THREADS = 8


class Use(NamedTuple):
    """What one thread needs for one entry point. Only the classes are shared, and they are new."""

    cluster: Any
    name: str
    cart_class: Any
    cart: Any


def use_dict(use):
    carts = use.cluster.dict[str, use.cart_class](use.name)
    assert carts.compare_and_set("a", None, use.cart)
    carts.set("a", use.cart, ephemeral=True)
    assert carts.get_many(["a"]) == carts.copy() == {"a": use.cart}
    assert next(carts.watch()).value == carts.get("a") == carts.pop("a")


def use_set(use):
    carts = use.cluster.set[use.cart_class](use.name)
    assert carts.add(use.cart)
    assert carts.contains(use.cart)
    assert carts.copy() == {use.cart}
    assert carts.discard(use.cart)


def use_queue(use):
    carts = use.cluster.queue[use.cart_class](use.name)
    for _ in range(3):
        carts.put(use.cart)
    assert carts.stats().ready == len(list(carts.jobs())) == len(carts.copy())
    use.cluster.receive([carts]).ack()
    with carts.take() as cart:
        assert cart == carts.pop() == use.cart


def use_transaction(use):
    use.cluster.transact(lambda tx: tx.dict[str, use.cart_class](use.name).set("a", use.cart))
    assert use.cluster.dict[str, use.cart_class](use.name).get("a") == use.cart


def use_counter(use):
    counter = use.cluster.counter(use.name)
    assert counter.add(ttl=600) == counter.get() == next(counter.watch())
    assert counter.ttl() > 0
    assert use.name in [info.name for info in use.cluster.list_objects()]


def use_locks(use):
    cluster = use.cluster
    with cluster.lock(use.name), cluster.semaphore(f"{use.name}s", limit=2):
        assert cluster.list_locks()
        assert cluster.contenders(use.name)
    with cluster.rwlock(f"{use.name}r").read():
        cluster.acquire(use.name).release()


def use_election(use):
    election = use.cluster.election(use.name)
    with election.lead("me"):
        assert election.leader() == next(election.watch()) == "me"


def use_join(use):
    from paxos import blocking
    from paxos.state_machine import TypedStateMachine, command, query

    class Shop(TypedStateMachine):
        carts: list[use.cart_class]

        @command
        def add(self) -> None:
            self.carts.append(use.cart)

        @query
        def first(self) -> use.cart_class:
            return self.carts[0]

    file = Path(f"{use.name[-1]}.toml")
    with blocking.join(file, "A", machine=Shop, data_dir=use.name, timeout=120) as cluster:
        cluster.call(Shop.add.call())
        assert cluster.ask(Shop.first.call()) == next(cluster.watch(Shop.first.call())) == use.cart


USES = [
    use_dict,
    use_set,
    use_queue,
    use_transaction,
    use_counter,
    use_locks,
    use_election,
    use_join,
]


def pause_in_annotations(rng):
    """Pause threads while they resolve annotations, also the library's, as a busy host does."""
    resolve = typing._eval_type

    def resolve_slowly(annotation, *arguments, **options):
        if rng.random() < (0.4 if annotation is bytes else 0.02):
            time.sleep(0.005)
        return resolve(annotation, *arguments, **options)

    typing._eval_type = resolve_slowly


def new_cart():
    item = make_dataclass("Item", [("name", bytes), ("code", bytes)], frozen=True)
    cart = make_dataclass(
        "Cart", [("items", tuple[item, ...]), ("saved", item | None)], frozen=True
    )
    return cart, cart((item(b"tea", b"1"),), None)


def run_thread(file, seed, steps, together, number):
    try:
        together.wait()
        from paxos import blocking

        with blocking.connect(file, timeout=120, session_ttl=120) as cluster:
            for use, cart in steps:
                together.wait()
                use(Use(cluster, f"{use.__name__}-{seed}-{number}", *cart))
    except threading.BrokenBarrierError:
        pass  # the thread that has failed reports why
    except BaseException:
        together.abort()
        raise


def main(file, seed):
    pause_in_annotations(random.Random(seed))
    first = seed % len(USES)
    steps = [(use, new_cart()) for use in USES[first:] + USES[:first]]
    run = partial(run_thread, file, seed, steps, threading.Barrier(THREADS))
    with ThreadPoolExecutor(THREADS) as pool:
        list(pool.map(run, range(THREADS)))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
