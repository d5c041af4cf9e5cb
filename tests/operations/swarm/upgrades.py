"""Some seeds begin with an upgrade from a real earlier release, or from a classic class."""

import asyncio
from contextlib import ExitStack, contextmanager
from functools import partial
from unittest.mock import patch

import pytest

from operations.hosts import TIMEOUT
from operations.swarm.backups import new_backup, take_backup
from operations.swarm.edits import become_natural, until_converted
from operations.swarm.faults import crash_soon, some_members
from operations.swarm.features import ENTRY_BYTES, constants, values_of
from operations.swarm.libraries import CURRENT, OLDEST, older_library_of
from operations.swarm.operator import VERDICT_SECONDS
from operations.swarm.wrong_replicas import order_with_surcharge
from paxos.runtime._sockets import dial

SHARED_THRESHOLDS = frozenset(
    {"large_state", "huge_state", "frequent_samples", "frequent_scans", "small_chunks", "short_log"}
)
"""The thresholds that both releases have, and that decide what their nodes store."""

OLD_PATHS = {
    "_engine.divergence.sampler": "engine._divergence.sampler",
    "_engine.divergence.scanner": "engine._divergence.scanner",
    "runtime._recovery.recover": "runtime._data_dir.recover",
    "sqlite._disk.rows": "sqlite._rows",
    "state_machine._classic.chunking": "state_machine._typed.chunking",
    "state_machine._replica.executor": "state_machine.executor",
    "state_machine._replica.snapshots": "state_machine.snapshots",
    "store._archive": "store.archive",
}


def _old_path_of(constant):
    module, _, name = constant.rpartition(".")
    return f"{OLD_PATHS.get(module, module)}.{name}"


@contextmanager
def older_library_simulated(switches, *, segment_bytes, kept_entries):
    """Give that release the same sizes and name server, and nothing that reads the real host."""
    library = older_library_of(switches)
    older = library.module
    store = partial(
        older("store").create_log_store, segment_bytes=segment_bytes, manifest_bytes=4096
    )
    replacements = {
        "log_server": {"running_clock": lambda: older("engine.budget").stopped_clock},
        "_bootstrap.first_start": {"create_log_store": store, "MANIFEST_BYTES": 4096},
        "_data_dir.recover": {
            "Archive": partial(older("store.archive").Archive, kept=kept_entries),
            "collisions_of": lambda _: (),
            "warnings_of": lambda _: (),
        },
        "cluster_file": {"MAX_ENTRY_BYTES": ENTRY_BYTES},
        "_net.dial": {"look_up": dial.look_up},
        library.memory_module: {"_read": lambda _: ""},
    }
    older("sqlite")  # it imports modules that have thresholds
    with ExitStack() as stack:
        for module, values in replacements.items():
            stack.enter_context(patch.multiple(older(f"runtime.{module}"), **values))
        thresholds = values_of(switches & SHARED_THRESHOLDS)
        old_thresholds = {_old_path_of(name): value for name, value in thresholds.items()}
        stack.enter_context(constants(old_thresholds, library.package))
        yield


async def upgrade_library(operator):
    """End all nodes, of which one may lag, and start them with this code. A quorum must suffice."""
    await operator.clients.work(operator.rng.randint(0, 3))
    await _log_refused_command(operator)
    await _keep_old_backup(operator)
    late = operator.shuffled(operator.members)[:1] if "peers" in operator.situation else []
    if late and operator.chance(0.5):
        await operator.end(*late)
        await operator.clients.work(operator.rng.randint(1, 8))
    await operator.clients.close()
    await operator.end(*[node for node in operator.members if node.is_running])

    for node in operator.members:
        node.is_older = False
    operator.clients.library = CURRENT
    operator.start(*operator.others(*late))
    if "once" in operator.release and "power_cuts" in operator.switches:
        nodes = [node for node in some_members(operator) if node not in late]
        await asyncio.gather(*(crash_soon(operator, node, syncs=40, timeout=3) for node in nodes))
    await operator.clients.connect(operator.settings())
    await operator.clients.work(operator.rng.randint(1, 3))
    if "once" in operator.release and late and operator.chance(0.3):
        await _edit_without(operator, *late)
    operator.start(*late)
    await operator.check_replicas()
    if "once" in operator.release and "natural" not in operator.release and operator.chance(0.6):
        await become_natural(operator)


async def _edit_without(operator, late):
    """Edit the class before a member has converted its state. Either remedy must work."""
    await until_converted(operator, f"but {late} may not have")
    await operator.end(*operator.others(late))
    operator.release |= {"natural"}
    for node in operator.members:
        node.release = operator.release
    late.may_refuse = True
    operator.start(*operator.members)
    await operator.clients.order()
    await operator.happens(lambda: late.refusal or operator.has_caught_up(late), VERDICT_SECONDS)
    if late.refusal:
        assert "paxos repair" in late.refusal, f"no remedy: {late.refusal}"
        await operator.one_of([_repair_late_member, _convert_late_member], late)
    late.may_refuse = False
    await operator.check_replicas()
    operator.clients.deploy(operator.release)


async def _repair_late_member(operator, late):
    await operator.repair(late, operator.rng.choice(operator.others(late)))


async def _convert_late_member(operator, late):
    late.release -= {"natural"}
    late.may_refuse = False
    operator.start(late)
    await until_converted(operator)
    await operator.deploy(operator.release, [late])


async def _keep_old_backup(operator):
    """The cluster that is restored from it crosses a boundary of its own."""
    if "once" not in operator.switches or operator.chance(0.6):
        return
    library = operator.clients.library
    backup = new_backup(operator)
    settings = library.settings_like(operator.settings())
    await library.module("runtime").create_backup(settings, backup.file, timeout=TIMEOUT)
    operator.backup = backup._replace(release=backup.release | {"once"})


async def remove_flag(operator):
    """Deploy the class without `runs_on_every_node`, so that the log crosses its boundary."""
    await operator.clients.work(operator.rng.randint(0, 4))
    await _keep_old_backup(operator)
    procedures = [_cross_under_load]
    if "peers" in operator.situation and "message_network" not in operator.switches:
        procedures.append(_cross_beside_wrong_node)
    await operator.one_of(procedures, operator.release | {"once"})
    await operator.check_replicas()
    operator.clients.deploy(operator.release)
    if operator.chance(0.6):
        await become_natural(operator)


async def _cross_under_load(operator, release):
    *first, last = operator.shuffled(operator.members)
    await operator.deploy(release, first)
    async with operator.clients.ordering(5):
        await operator.end(last)
        last.release = release
        operator.start(last)
        if "power_cuts" in operator.switches:
            node = operator.rng.choice(operator.members)
            await crash_soon(operator, node, syncs=40, timeout=3)
    operator.release = release


async def _cross_beside_wrong_node(operator, release):
    """One member has saved a wrong price. Its state must never spread, and one repair suffices."""
    await operator.until(lambda: all(map(operator.has_caught_up, operator.members)), "all agree")
    wrong = await operator.follower()
    async with operator.expecting_alarms():
        await order_with_surcharge(operator, wrong)
        await take_backup(operator, wrong)
        await operator.end(*operator.members)
        operator.release = release
        for node in operator.members:
            node.release = release
        wrong.may_refuse = True
        if "short_log" in operator.switches:
            # A member that lags behind a leader's log must take its snapshot, sealed or not, and
            # then counts for that state. With this log, a crash alone makes both others lag so.
            others = operator.others(wrong)
            operator.start(*others)
            await operator.until(lambda: all(map(operator.has_caught_up, others)), "they catch up")
        operator.start(*operator.members)
        await operator.clients.order()
        await operator.check_replicas(operator.others(wrong))
        has_stopped = await operator.happens(lambda: wrong.refusal, VERDICT_SECONDS)
        if has_stopped:
            assert "paxos repair" in wrong.refusal, f"no remedy: {wrong.refusal}"
            await operator.repair(wrong, operator.rng.choice(operator.others(wrong)))
        wrong.may_refuse = False  # otherwise, it must have fetched a correct snapshot


async def _log_refused_command(operator):
    """Log an order that only the rules of version 7 would accept. It must never appear."""
    if "sqlite" not in operator.release or operator.site.older != OLDEST:
        return
    clients = operator.clients
    number = next(clients.numbers)
    clients.ledger.denied.add(number)
    with pytest.raises(clients.library.module("state_machine").CommandError):
        await clients.call(clients.shop.place_in_block.call(number))
