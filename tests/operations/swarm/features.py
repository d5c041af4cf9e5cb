"""What a seed can turn on: features, smaller thresholds, and actions."""

import sys
from collections.abc import Callable
from contextlib import ExitStack, contextmanager
from functools import cache
from importlib import import_module
from inspect import isfunction, unwrap
from random import Random
from typing import NamedTuple
from unittest.mock import patch

FEATURES = {
    # The application: see `shop.template`.
    "once": 0.65,
    "keeps_changes": 0.3,
    "sqlite": 0.55,
    "timers": 0.5,
    "alarms": 0.7,
    "tables": 0.6,
    "stock": 0.7,
    "unmarked": 0.25,
    "jobs": 0.6,
    "v2": 0.15,
    "objects": 0.4,
    "atomic": 0.3,
    "starts_at_newest": 0.3,
    "idioms": 0.3,
    "bare_rebuild": 0.3,
    "search": 0.7,
    "orm": 0.4,
    # The cluster.
    "old_data": 0.3,
    "previous_release": 0.6,  # otherwise, the cluster begins with an older one
    "was_flagged": 0.2,
    "one_node": 0.2,
    "five_nodes": 0.04,
    "stop_serving": 0.7,
    "read_lease": 0.15,
    "message_network": 0.05,
    "host_names": 0.25,
    "frequent_snapshots": 0.5,
    "short_log": 0.6,
    "small_segments": 0.5,
    # The hosts.
    "slow_disks": 0.4,
    "slow_code": 0.5,
    "slow_rows": 0.5,
    "clock_skew": 0.3,
    "returns_memory": 0.7,
    "kills": 0.7,
    "power_cuts": 0.5,
    "faults_in_procedures": 0.3,
    # The operator.
    "tries_deploys": 0.4,
    "tries_replays": 0.8,
    "tries_versions": 0.5,
    # The thresholds.
    "large_state": 0.5,
    "huge_state": 0.2,
    "small_commits": 0.4,
    "frequent_samples": 0.25,
    "frequent_scans": 0.25,
    "small_record": 0.4,
    "small_chunks": 0.3,
    "small_steps": 0.3,
    "small_headroom": 0.25,
    "small_ticks": 0.3,
    "small_leaves": 0.5,
    "short_queue": 0.2,
}
"""The share of the seeds that have each feature."""

CLASSIC_ONLY = ("atomic", "unmarked", "tries_deploys")
ONCE_ONLY = frozenset(
    {"keeps_changes", "was_flagged", "slow_code", "slow_rows", "small_leaves", "orm"}
)

CONFLICTS = {
    **{feature: {"once"} for feature in CLASSIC_ONLY},
    "tries_replays": {"sqlite", "once"},  # a database runs only its uncommitted commands again
    "small_ticks": {"old_data"},
    "search": {"idioms", "old_data"},
    "old_data": {"idioms", "atomic", "starts_at_newest", "message_network"},
    "was_flagged": {"old_data"},
}
"""A feature is off in a seed that still has any of these, after the lines above it."""

THRESHOLDS = {
    "large_state": {"_engine.divergence.sampler.SMALL_BYTES": 1},
    "huge_state": {
        "_engine.divergence.sampler.SMALL_BYTES": 1,
        "state_machine._replica.snapshots.MAX_COMPARED": 2,
    },
    "small_commits": {
        "_history.call_receipts.COMMIT_BYTES": 2000,
        "sqlite._writing.writer.COMMIT_BYTES": 2000,
        "sqlite._writing.writer.COMMIT_MARKS": 3,
    },
    "short_queue": {"_engine.once.rows_upkeep.MAX_QUEUED_BYTES": 1000},
    "frequent_samples": {
        "_engine.divergence.sampler.MIN_STRIDE": 8,
        "_engine.divergence.sampler.BYTES_PER_SLOT": 1000,
    },
    "frequent_scans": {
        "_engine.divergence.scanner.MIN_STRIDE": 16,
        "_engine.divergence.scanner.BYTES_PER_SECOND": 2000,
    },
    "small_record": {"runtime._data_dir.results.MIN_COMPACTED_BYTES": 300},
    "small_chunks": {
        "state_machine._replica.snapshots.CHUNK_BYTES": 700,
        "state_machine._classic.chunking.ITEMS_PER_PART": 4,
        "sqlite._disk.rows.ROWS_BYTES": 100,
        "store._archive.PAGE_BYTES": 2000,
    },
    "small_leaves": {
        "state_machine._tree.nodes.LEAF_BYTES": 40,
        "state_machine._tree.chunks.CHUNK_BYTES": 700,
    },
    "small_steps": {
        "state_machine._inspection.checksums.STEP_BYTES": 50,
    },
    "small_headroom": {
        "_engine.capacity.headroom.SMALL_STATE": 10,
        "_engine.capacity.snapshot_schedule.REPORTED_FROM": 1,
    },
    "short_log": {"runtime._recovery.recover.KEPT_BESIDE_STORAGE": 1},
}
"""The constants of `paxos` that a feature changes, so that a few writes reach a size limit."""

ALWAYS = {"state_machine._replica.executor.SLOW": 3600.0}
"""Limits in real time, with which a run would depend on the load of the host."""

SMALL_SEGMENT_BYTES = 8 << 10
ENTRY_BYTES = 6 << 10
"""An entry must fit into a segment."""

SHARE_OF_ACTIONS = 0.5


class Action(NamedTuple):
    perform: Callable
    needs: str
    weight: float
    is_last: bool = False


ACTIONS = {}


def action(needs="", weight=1, *, is_last=False):
    """Register an async function, which takes an `Operator`.

    `needs` is a condition such as "sqlite !v2", on the tags in `Operator.situation`. No action
    follows one with `is_last`. Set it if the action leaves a large state, which the nodes compare
    less often than other actions expect.
    """

    def register(perform):
        ACTIONS[perform.__name__] = Action(perform, needs, weight, is_last)
        return perform

    return register


def switches_of(seed):
    """Return the features and actions of a seed. Adding a new one does not affect the others."""
    shares = FEATURES | dict.fromkeys(ACTIONS, SHARE_OF_ACTIONS)
    drawn = frozenset(name for name in shares if Random(f"{seed} {name}").random() < shares[name])
    return drawn | {"once"} if "sqlite" in drawn else drawn  # no class with a database is classic


def without_conflicts(switches):
    for feature, others in CONFLICTS.items():
        if switches & others:
            switches -= {feature}
    return switches if "once" in switches else switches - ONCE_ONLY


def first_release_of(switches):
    """A class is "natural" if only running once makes it correct. Old data needs a plain one."""
    release = switches.intersection(FEATURES)
    if "was_flagged" in release:
        return release - {"once"} | {"keeps_changes"}
    if "old_data" in release:  # the oldest release has no `atomic`
        return release if "previous_release" in release else release - {"keeps_changes"}
    return release | {"natural"} if "once" in release else release


def thresholds_of(switches):
    """Change the constants of these features."""
    return constants(values_of(switches))


def values_of(switches):
    values = dict(ALWAYS)
    for feature in sorted(switches & THRESHOLDS.keys()):
        values |= THRESHOLDS[feature]
    return values


@contextmanager
def constants(values, package="paxos"):
    """Change constants, also where they are imported or are a default."""
    with ExitStack() as stack:
        for constant, value in values.items():
            name, original, modules, functions = _uses_of(package, constant)
            for module in modules:
                stack.enter_context(patch.object(module, name, value))
            for function in functions:
                _replace_default(function, original, value, stack)
        yield


def _replace_default(function, original, value, stack):
    defaults = function.__defaults__
    if defaults:
        stack.callback(setattr, function, "__defaults__", defaults)
        function.__defaults__ = tuple(value if it is original else it for it in defaults)
    for name, default in list((function.__kwdefaults__ or {}).items()):
        if default is original:
            stack.enter_context(patch.dict(function.__kwdefaults__, {name: value}))


@cache
def _uses_of(package, constant):
    module_name, _, name = f"{package}.{constant}".rpartition(".")
    original = getattr(import_module(module_name), name)
    loaded = [module for key, module in sys.modules.items() if key.startswith(f"{package}.")]
    modules = [module for module in loaded if vars(module).get(name) is original]
    functions = [function for module in modules for function in _functions_in(module)]
    return name, original, modules, functions


def _functions_in(module):
    for value in vars(module).values():
        members = vars(value).values() if isinstance(value, type) else [value]
        for function in filter(isfunction, members):
            if function.__module__ == module.__name__:
                yield unwrap(function)
