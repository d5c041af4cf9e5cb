"""A rolling upgrade from a real earlier release, with which some seeds begin."""

from contextlib import ExitStack, contextmanager
from functools import partial
from unittest.mock import patch

from operations.swarm import backups, deploys, faults
from operations.swarm.clients import error_of
from operations.swarm.features import ENTRY_BYTES, thresholds_of
from operations.swarm.older_library import OLDEST, older_library_of
from paxos.runtime._net import dial
from paxos.state_machine import CommandError

SHARED_THRESHOLDS = frozenset(
    {"large_state", "huge_state", "frequent_samples", "frequent_scans", "small_chunks", "short_log"}
)
"""The thresholds that both releases have, and that decide what their nodes send each other."""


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
        "_process_memory": {"_read": lambda _: ""},
    }
    older("sqlite")  # it imports modules that have thresholds
    with ExitStack() as stack:
        for module, values in replacements.items():
            stack.enter_context(patch.multiple(older(f"runtime.{module}"), **values))
        stack.enter_context(thresholds_of(switches & SHARED_THRESHOLDS, library.package))
        yield


@contextmanager
def _forbidding_unknown_data(site):
    """An older node would only close the connection, which the other checks tolerate."""

    def report(error, *arguments):
        Exception.__init__(error, *arguments)
        release = site.older.release
        site.report(AssertionError(f"incompatible: {release} cannot decode some data: {error}"))

    with patch.object(site.older.module("codec.decision").MalformedError, "__init__", report):
        yield


async def upgrade_library(operator):
    """Upgrade some nodes, disturb the mixed cluster, and upgrade the rest."""
    nodes = operator.shuffled(operator.members)
    with _forbidding_unknown_data(operator.site):
        await operator.clients.work(operator.rng.randint(0, 3))
        await _log_refused_command(operator)
        if "peers" in operator.situation:
            await _install(operator, nodes[: operator.rng.randrange(1, len(nodes))], is_older=False)
            await _log_refused_command(operator)
            await _disturb(operator)
        remaining = [node for node in operator.members if node.is_older]
        await _install(operator, remaining, is_older=False)
    await operator.check_replicas()


async def _install(operator, nodes, *, is_older):
    for node in nodes:
        node.is_older = is_older
        await operator.deploy(operator.release, [node])


async def _log_refused_command(operator):
    """Log an order that only the rules of version 7 would accept. It must never appear."""
    if "sqlite" not in operator.release or operator.site.older != OLDEST:
        return
    clients = operator.clients
    number = next(clients.numbers)
    clients.ledger.denied.add(number)
    error = await error_of(clients.call(clients.shop.place_in_block.call(number)))
    assert isinstance(error, CommandError), f"incompatible: a new rule applies early: {error!r}"


async def _disturb(operator):
    procedures = [
        faults.restart,
        faults.crash_before_sync,
        faults.lag,
        faults.partition,
        faults.transfer,
        faults.replace_member,
        backups.back_up_cluster,
        deploys.upgrade,
        downgrade_library,
        downgrade_library,  # twice as likely as the others
    ]
    await operator.one_of(procedures)
    await faults.idle(operator)
    await operator.check_replicas()
    if "objects" in operator.situation and any(node.is_older for node in operator.members):
        version = (await operator.leader()).server.machine.objects.active_version
        allowed = operator.site.older.objects_version
        assert version <= allowed, "incompatible: the new objects are active"


async def downgrade_library(operator):
    await operator.clients.work(3)
    upgraded = [node for node in operator.members if not node.is_older]
    await _install(operator, upgraded, is_older=True)
