"""Runs one seed."""

import asyncio
import gc
import logging
import os
import tempfile
from contextlib import ExitStack, contextmanager, nullcontext
from functools import lru_cache
from pathlib import Path
from random import Random
from unittest.mock import patch

from msgspec import inspect

from operations.hosts import simulated
from operations.loop import run_site
from operations.swarm import (  # noqa: F401 - they register their actions
    backups,
    bad_calls,
    bad_deploys,
    capacity,
    costly_calls,
    deploy_checks,
    deploys,
    edits,
    faults,
    leaders,
    readers,
    sick_hosts,
    threads,
    timers,
    wrong_replicas,
)
from operations.swarm.app import shop_of
from operations.swarm.commits import checking_commits
from operations.swarm.features import (
    ENTRY_BYTES,
    SMALL_SEGMENT_BYTES,
    first_release_of,
    switches_of,
    thresholds_of,
    without_conflicts,
)
from operations.swarm.kernel import reporting_resources
from operations.swarm.operator import COMPARISON_SECONDS, Operator
from operations.swarm.replays import replay_with_edits
from operations.swarm.room import checking_room
from operations.swarm.site import ShopMessageSite, ShopSite
from operations.swarm.sql import run_random_sql
from operations.swarm.sqlite_syncs import observed_syncs
from operations.swarm.upgrades import older_library_simulated, remove_flag, upgrade_library
from paxos.objects._machine.state import ObjectState
from paxos.proof.rules.breakage import UNBROKEN
from paxos.runtime._recovery import recover
from paxos.sqlite._writing import fork as _fork
from paxos.sqlite._writing import writer as _writer

ACTIONS_PER_SEED = (1, 1, 2, 2, 3)
MAX_SECONDS = 1000

FINAL_CHECKS = {
    "tries_versions": deploy_checks.activate_unknown_versions,
    "tries_replays": replay_with_edits,
}
"""These need little or no cluster time, so each seed with the feature ends with them."""

_type_info = lru_cache(maxsize=512)(inspect.type_info)
"""Each start of a node describes the same types several times."""


class SwarmError(AssertionError):
    """A failed seed. The message has the steps in progress, and a note has the whole history."""


def run_seed(seed, switches=None, actions=None):
    """Run a seed, by default with its own switches. Return how often it has performed each step."""
    if switches is None:
        switches = switches_of(seed)
    switches = without_conflicts(switches)
    shop_of(first_release_of(switches))  # it imports modules that have thresholds
    sizes = {"segment_bytes": 128 << 10, "kept_entries": 1000}
    if switches & {"short_log", "small_segments"}:
        sizes["segment_bytes"] = SMALL_SEGMENT_BYTES
    if "short_log" in switches:
        sizes["kept_entries"] = 1
    with (
        _without_collections(),
        older_library_simulated(switches, **sizes) if "old_data" in switches else nullcontext(),
        tempfile.TemporaryDirectory() as root,
        simulated(seed, UNBROKEN, **sizes),
        observed_syncs(),
        thresholds_of(switches),
        patch("paxos.runtime._config.cluster_file.MAX_ENTRY_BYTES", ENTRY_BYTES),
        patch.object(ObjectState, "max_removed", 2) if "small_ticks" in switches else nullcontext(),
        patch.object(os, "urandom", Random(f"{seed} uuid").randbytes),
        patch.object(_fork, "randbits", Random(f"{seed} SQL").getrandbits),
        patch.object(_writer, "Thread", threads.ImmediateThread),
        patch.object(asyncio, "to_thread", threads.to_thread),
        patch.object(asyncio, "run_coroutine_threadsafe", threads.run_coroutine_threadsafe),
        patch.object(recover, "collisions_of", lambda _: ()),  # it is slow, and only warns
        patch.object(inspect, "type_info", _type_info),
    ):
        return run_site(_run(seed, switches, actions, Path(root)))


async def _run(seed, switches, actions, root):
    rng = Random(seed)
    new_site = ShopMessageSite if "message_network" in switches else ShopSite
    try:
        async with asyncio.TaskGroup() as tasks, asyncio.timeout(MAX_SECONDS):
            site = new_site(root, rng, tasks, switches)
            operator = Operator(site, rng, switches)
            with (
                _logging_to(site.on_log),
                site.resolving_names(),
                site.code.in_virtual_time(),
                reporting_resources(site),
                checking_commits(site),
                checking_room(site, returns_memory="returns_memory" in switches),
            ):
                try:
                    await _operate(operator, actions or rng.choice(ACTIONS_PER_SEED))
                except Exception:
                    site.check()  # what a node has reported earlier is more likely the cause
                    raise
                finally:
                    await _shut_down(operator)
    except* Exception as group:  # noqa: BLE001 - it becomes the cause of the failure
        error = group
        while isinstance(error, ExceptionGroup):
            error = error.exceptions[0]
        text = str(error) if isinstance(error, AssertionError) else repr(error)
        failure = SwarmError(f"{' > '.join(operator.steps)}: {text}")
        failure.add_note("\n".join([f"seed {seed}: {','.join(sorted(switches))}", *site.history]))
        failure.__cause__ = error
    else:
        return operator.performed
    raise failure


async def _begin(operator):
    size = 5 if "five_nodes" in operator.switches else 3
    if "one_node" in operator.switches:
        size = 1
    operator.members = [operator.new_node() for _ in range(size)]
    if "old_data" in operator.switches:
        operator.clients.library = operator.site.older
        for node in operator.members:
            node.is_older = True
    await operator.start_cluster()
    await operator.clients.order("basic")
    if "old_data" in operator.switches:
        with operator.step("upgrade_library"):
            await upgrade_library(operator)
    if "was_flagged" in operator.switches:
        with operator.step("remove_flag"):
            await remove_flag(operator)


async def _operate(operator, actions):
    await _begin(operator)
    await _use_tables(operator)
    for _ in range(actions):
        await operator.clients.work(operator.rng.randint(0, 3))
        if not await operator.act():
            break
    await _use_tables(operator)
    with operator.step("finish"):
        await operator.check_time()
        await asyncio.sleep(COMPARISON_SECONDS)
        await operator.check_replicas()
        await operator.until_timers_fire()
        assert not operator.has_alarm(), "false alarm: a node has findings"
    for feature, check in FINAL_CHECKS.items():
        if feature in operator.switches:
            with operator.step(check.__name__):
                await check(operator)
    if operator.backup is not None:
        with operator.step("restore"):
            await backups.restore(operator, size=1)


async def _use_tables(operator):
    if operator.release >= {"sqlite", "tables"}:
        with operator.step("run_random_sql"):
            await run_random_sql(operator)


async def _shut_down(operator):
    for node in operator.site.nodes:
        if node.server:
            slot = node.server.replica.applied_below
            operator.note(
                f"{node} ends at slot {slot}: {node.server.not_ready_reason() or 'ready'}"
            )
        if node.is_running:
            operator.site.network.switch_off(node.process.host)
            node.process.task.cancel()
    await operator.clients.close()


@contextmanager
def _without_collections():
    """A collection closes databases, at a moment that would depend on earlier seeds."""
    gc.disable()
    try:
        yield
    finally:
        gc.collect(0)
        gc.enable()


@contextmanager
def _logging_to(emit):
    handler = logging.Handler()
    handler.emit = emit
    with ExitStack() as stack:
        for logger in map(logging.getLogger, ["paxos", "asyncio"]):
            stack.enter_context(patch.multiple(logger, handlers=[handler], propagate=False))
            stack.callback(logger.setLevel, logger.level)
            logger.setLevel(logging.INFO)
        yield
