"""Runs one plan."""

import asyncio
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random
from unittest.mock import patch

from msgspec import inspect

from operations.deploys import messages
from operations.deploys.checks import check_cluster
from operations.deploys.clients import LOAN_SECONDS, LOG_BYTES, Clients
from operations.deploys.expert import Expert
from operations.deploys.past import prepare
from operations.deploys.reader import Choices, Reader
from operations.deploys.rollout import Rollout
from operations.deploys.site import DeployError, TillSite
from operations.deploys.traces import recording_slots
from operations.hosts import simulated
from operations.loop import run_site
from operations.swarm import threads
from operations.swarm.features import ENTRY_BYTES, THRESHOLDS, constants
from operations.swarm.run import _logging_to, _type_info, _without_collections
from paxos._engine.storage import snapshot_taking
from paxos.proof.rules.breakage import UNBROKEN
from paxos.runtime import LogClient
from paxos.runtime._monitors import probation_driver
from paxos.runtime._recovery import recover
from paxos.store import _archive as archive
from paxos.store import _log_store as log_store

MAX_SECONDS = 1000

LIMITS_FOR_SAMPLES = THRESHOLDS["huge_state"]


def run_plan(plan, seed=0):
    """Return the steps and logs of a plan. If it fails, they are a note of its `DeployError`.

    If a message offers a choice, repeat the run with each answer.
    """
    choices = Choices()
    history = _run_once(plan, seed, choices)
    while choices := choices.following():
        history += _run_once(plan, seed, choices)
    return history


@contextmanager
def _scaled_down(plan):
    with ExitStack() as stack:
        if plan.size == "large":
            stack.enter_context(constants(LIMITS_FOR_SAMPLES))
        if plan.traffic == "heavy":
            stack.enter_context(patch.object(archive, "TIMEOUT", LOAN_SECONDS))
            for module in (snapshot_taking, log_store):
                stack.enter_context(patch.object(module, "max_log_bytes", lambda _: LOG_BYTES))
        yield


def _run_once(plan, seed, choices):
    with (
        _scaled_down(plan),
        _without_collections(),
        tempfile.TemporaryDirectory() as root,
        simulated(f"{plan} {seed}", UNBROKEN, kept_entries=1000),
        patch("paxos.runtime._config.cluster_file.MAX_ENTRY_BYTES", ENTRY_BYTES),
        patch.object(asyncio, "to_thread", threads.to_thread),
        patch.object(asyncio, "run_coroutine_threadsafe", threads.run_coroutine_threadsafe),
        patch.object(recover, "collisions_of", lambda _: ()),  # it is slow, and only warns
        patch.object(inspect, "type_info", _type_info),
        # Despite the slow heartbeats, a node waits as long as with the default timing.
        patch.object(probation_driver, "stretched", lambda seconds, _: seconds),
    ):
        return run_site(_run(plan, seed, choices, Path(root)))


async def _run(plan, seed, choices, root):
    rng = Random(f"{plan} {seed}")
    try:
        async with asyncio.TaskGroup() as tasks, asyncio.timeout(MAX_SECONDS):
            site = TillSite(root, rng, tasks, plan)
            with _logging_to(site.on_log), recording_slots() as slots:
                async with LogClient(site.cluster, rng=Random(rng.random())) as connection:
                    try:
                        await _deploy_and_recover(site, Clients(site, connection, slots), choices)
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


async def _deploy_and_recover(site, clients, choices):
    plan = site.plan
    await prepare(site, clients)
    await Rollout(site, clients).run()
    _check_harmless(site)
    # No code brings back an earlier date, so it does not help to know which node has which calls.
    if plan.operator == "careful" or plan.cause == "date":
        await Reader(site, clients, choices).recover()
    else:
        await Expert(site, clients).recover()
    await check_cluster(site, clients)
    _check_harmless(site)
    site.check()


def _check_harmless(site):
    plan = site.plan
    if plan.edit != "harmless" or plan.before == "unresolved":
        return
    refusals = site.avoidable_refusals
    if plan.cause == "lost":
        refusals = [text for text in refusals if not messages.is_about_lost_database(text)]
    if refusals:
        raise DeployError("a harmless edit is refused", refusals[0])
    if site.alarms:
        raise DeployError("a harmless edit raises an alarm", site.alarms[0])
