"""Runs one plan."""

import asyncio
import tempfile
from pathlib import Path
from random import Random
from unittest.mock import patch

from msgspec import inspect

from operations.deploys.clients import Clients
from operations.deploys.operator import Operator
from operations.deploys.rollout import Rollout
from operations.deploys.site import DeployError, TillSite
from operations.deploys.traces import recording_slots
from operations.hosts import simulated
from operations.loop import run_site
from operations.swarm import threads
from operations.swarm.features import ENTRY_BYTES
from operations.swarm.run import _logging_to, _type_info, _without_collections
from paxos.proof.rules.breakage import UNBROKEN
from paxos.runtime import LogClient
from paxos.runtime._data_dir import recover
from paxos.runtime._monitors import probation_driver

MAX_SECONDS = 1000


def run_plan(plan, seed=0):
    """Return the steps and logs of a run. If it fails, they are a note of its `DeployError`."""
    with (
        _without_collections(),
        tempfile.TemporaryDirectory() as root,
        simulated(f"{plan} {seed}", UNBROKEN, kept_entries=1000),
        patch("paxos.runtime.cluster_file.MAX_ENTRY_BYTES", ENTRY_BYTES),
        patch.object(asyncio, "to_thread", threads.to_thread),
        patch.object(asyncio, "run_coroutine_threadsafe", threads.run_coroutine_threadsafe),
        patch.object(recover, "collisions_of", lambda _: ()),  # it is slow, and only warns
        patch.object(inspect, "type_info", _type_info),
        # Despite the slow heartbeats, a node waits as long as with the default timing.
        patch.object(probation_driver, "stretched", lambda seconds, _: seconds),
    ):
        return run_site(_run(plan, seed, Path(root)))


async def _run(plan, seed, root):
    rng = Random(f"{plan} {seed}")
    try:
        async with asyncio.TaskGroup() as tasks, asyncio.timeout(MAX_SECONDS):
            site = TillSite(root, rng, tasks, plan)
            with _logging_to(site.on_log), recording_slots() as slots:
                async with LogClient(site.cluster, rng=Random(rng.random())) as connection:
                    try:
                        await _deploy_and_recover(site, Clients(site, connection, slots))
                    finally:
                        site.switch_off()
    except* Exception as group:  # noqa: BLE001 - it becomes the cause of the failure
        error = group
        while isinstance(error, ExceptionGroup):
            error = error.exceptions[0]
    else:
        return site.history
    failure = error
    if not isinstance(error, DeployError):
        failure = DeployError(f"unexpected {type(error).__name__}", str(error))
        failure.__cause__ = error
    command = f"python -m operations.deploys -v --seed {seed} {plan}"
    failure.add_note("\n".join([command, *site.history]))
    raise failure


async def _deploy_and_recover(site, clients):
    await Rollout(site, clients).run()
    _check_harmless(site)
    await Operator(site, clients).recover()
    _check_harmless(site)
    site.check()


def _check_harmless(site):
    if site.plan.edit != "harmless":
        return
    if site.avoidable_refusals:
        raise DeployError("a harmless edit is refused", site.avoidable_refusals[0])
    if site.alarms:
        raise DeployError("a harmless edit raises an alarm", site.alarms[0])
