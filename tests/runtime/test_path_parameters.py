"""Every public function that takes a path takes a `str` and a `Path`."""

from __future__ import annotations

import asyncio
import inspect
import re
from dataclasses import replace
from importlib import import_module
from itertools import product
from pathlib import Path

import pytest

from paxos import blocking, durable, objects, proof, runtime, store
from paxos.durable.segments import SECRET_BYTES
from paxos.log.entries import Configurations
from paxos.runtime._data_dir.create import inspect_store
from runtime.log_loopback import Ledger, log_loopback
from runtime.loopback import loopback

OWNER = durable.Owner("shop", "A", "1")
PACKAGES = "blocking", "durable", "objects", "proof", "runtime", "store", "testing"


def enter(context) -> None:
    async def run() -> None:
        async with context:
            pass

    asyncio.run(run())


def decision(root, one, _) -> None:
    with loopback(root, "A") as shop:
        enter(runtime.serve(shop.cluster, one(shop.data_dir("A"))))
        runtime.create_store(shop.cluster, "A", one(root / "new"))
        assert inspect_store(one(root / "new")).is_sound


def cluster_file(root, one, other) -> None:
    with loopback(root, "A") as shop:
        tls = runtime.TLSFiles(one(root / "ca"), other(root / "pem"), one(root / "key"))
        runtime.write_cluster_file(one(root / "file"), replace(shop.cluster, tls=tls))
    assert runtime.read_cluster_file(other(root / "file")).tls == tls
    assert runtime.find_cluster(other(root / "file")).tls == tls


def backups(root, one, other) -> None:
    async def back_up() -> None:
        async with runtime.serve_log(shop.cluster, one(shop.data_dir("A")), Ledger, node_id="A"):
            await runtime.create_backup(shop.cluster, other(root / "live"))

    with log_loopback(root, "A") as shop:
        asyncio.run(back_up())
        runtime.create_backup_from_dir(one(shop.data_dir("A")), other(root / "copy"), Ledger)
        new = replace(shop.cluster, name="shop-2")
        restored = runtime.restore(one(root / "live"), new, "A", other(root / "new"))
        assert restored == runtime.read_backup(other(root / "live"))
        runtime.rename_restored(new, "A", one(root / "new"))
        assert runtime.init_cluster(shop.cluster, "A", one(root / "initialized")) is not None
        assert runtime.read_membership(one(root / "new")).cluster == "shop-2"
        enter(runtime.serve_log(new, one(root / "new"), Ledger))


def shared_objects(root, one, other) -> None:
    async def run() -> None:
        async with objects.join(file, "A", data_dir=data_dir), objects.connect(file) as cluster:
            await cluster.dict[str, int]("stock").set("tea", 3)

    file, data_dir = one(root / "file"), other(root / "new")
    with log_loopback(root, "A") as shop:
        runtime.write_cluster_file(file, shop.cluster)
        asyncio.run(run())
        with blocking.join(file, "A", data_dir=data_dir), blocking.connect(file) as cluster:
            assert cluster.dict[str, int]("stock").get("tea") == 3


def stores(root, one, other) -> None:
    durable.init(one(root / "one"), OWNER, initial=b"state")
    assert durable.inspect(one(root / "one")).state == b"state"
    durable.open(other(root / "one")).close()
    with log_loopback(root, "A") as shop:
        members = Configurations.fixed(shop.cluster.initial_configuration)
    store.create_log_store(one(root / "log"), OWNER, members, window=8, secret=bytes(SECRET_BYTES))
    store.open_log_store(other(root / "log")).close()


def history(root, one, _) -> None:
    (root / "history").write_text('{"process": 1, "type": "invoke", "f": "write", "value": 5}')
    assert len(proof.read_history(one(root / "history")).operations) == 1


USES = decision, cluster_file, backups, shared_objects, stores, history


@pytest.mark.long
@pytest.mark.parametrize(("one", "other"), [*product([str, Path], repeat=2)])
@pytest.mark.parametrize("use", USES)
def test_a_path_may_be_a_string(use, one, other, tmp_path) -> None:
    use(tmp_path, one, other)


def test_the_sweep_calls_every_public_function_that_takes_a_path() -> None:
    source = "".join(map(inspect.getsource, USES))
    for package in PACKAGES:
        module = import_module(f"paxos.{package}")
        for name in module.__all__:
            if inspect.isfunction(function := getattr(module, name)):
                types = [str(p.annotation) for p in inspect.signature(function).parameters.values()]
                if re.search(r"\b(Path|File)\b", " ".join(types)):
                    assert f"{package}.{name}(" in source
