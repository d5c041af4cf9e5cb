"""A node that cannot open a file for a side task keeps running."""

import errno
import gc
import os
import resource
from contextlib import ExitStack, contextmanager, suppress

import pytest

from divergence.banks import PUT, Bank, WithBonus, deployment
from paxos.durable.disk import PosixDisk
from paxos.runtime import RefusedError
from paxos.runtime._data_dir.binding import BINDING_FILE
from runtime.event_loop import in_event_loop, until
from runtime.log_loopback import Ledger, log_loopback
from sqlite.shop import PricedOrders, open_shop

pytestmark = pytest.mark.long


def refuse_files(monkeypatch, method, prefix):
    """Make a method of the disk fail for these file names. Return a list of the refused paths."""
    real = getattr(PosixDisk, method)
    refused = []

    def call(disk, path, **options):
        if path.name.startswith(prefix):
            refused.append(path)
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return real(disk, path, **options)

    monkeypatch.setattr(PosixDisk, method, call)
    return refused


@contextmanager
def only_free_descriptors(count):
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with ExitStack() as taken:
        taken.callback(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(soft, 1024), hard))
        spared = [os.open(os.devnull, os.O_RDONLY) for _ in range(count)]
        with suppress(OSError):
            while True:
                taken.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        for descriptor in spared:
            os.close(descriptor)
        yield


@in_event_loop
async def test_a_joining_node_saves_its_binding_once_it_can(tmp_path, monkeypatch):
    with log_loopback(tmp_path, "A", joining="D") as loopback:
        loopback.create_stores("D")
        async with loopback.serving("A"), loopback.client("A") as client:
            await client.call(Ledger.add.call("tea"))
            refused = refuse_files(monkeypatch, "create_file", BINDING_FILE)
            async with loopback.serve("D"):
                await until(lambda: len(refused) > 1)
                monkeypatch.undo()
                await until((loopback.data_dir("D") / BINDING_FILE).exists)


@in_event_loop
async def test_a_divergence_is_reported_even_if_its_command_cannot_be_read(tmp_path, monkeypatch):
    async with deployment(tmp_path, "ABC") as nodes:
        await nodes.start("A", WithBonus)
        await nodes.start("BC", Bank)
        await nodes.elect("A")
        refused = refuse_files(monkeypatch, "open_file", "segment-")
        await nodes.call(PUT, WithBonus.bonus.call(), *[PUT] * 20)
        await nodes.settle()
        assert refused
        assert nodes.alarms() == "ABC"
        await nodes.call(PUT)


@pytest.mark.parametrize("free", [0, 1])
@in_event_loop
async def test_a_migration_is_refused_until_it_can_reopen_the_database(tmp_path, free):
    async with open_shop(tmp_path, "A") as shop:
        await shop.place("tea")
        await shop.stop("A")
        await shop.start("A", PricedOrders)
        await shop.place("milk")
        node = shop.nodes["A"]
        gc.collect()  # or it might close a file later
        with only_free_descriptors(free), pytest.raises(RefusedError, match="ulimit -n"):
            await node.client.activate_version(2)
        await node.client.activate_version(2)
        assert await node.ask(PricedOrders.total.call()) == 10
