"""Compares the replicas of an in-process cluster, without letting its nodes run.

Right after a write, the followers have not applied it yet. Waiting for them would change the run of
a seed. So a copy of each lagging replica applies the entries that it lacks.
"""

import logging
import warnings
from collections import OrderedDict
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import combinations
from typing import Any, Final, NamedTuple, cast

from msgspec.structs import replace

from paxos._engine.divergence.observer import Observer
from paxos.errors import FaultError
from paxos.log.entries import Entry
from paxos.objects._node.empty_machine import EmptyMachine
from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._calls.journals import incidents_of
from paxos.state_machine._calls.sessions import Outcome
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._incidents import describe_drop
from paxos.state_machine._inspection.checksums import (
    Checksummer,
    Checksums,
    checksums_of,
    differing_names,
)
from paxos.state_machine._inspection.logged_calls import calls_in, name_of_call
from paxos.state_machine._replica.executor import ReplicaObserver
from paxos.state_machine._replica.replica import (
    Replica,
    executor_of,
    is_at_rest,
)
from paxos.state_machine._replica.snapshots import digest_of

log = logging.getLogger("paxos.testing")

MAX_RECENT: Final = 1000
"""How many applied entries are remembered for each node."""

ADVICE: Final = (
    "Commands must be deterministic: pass times and random values as arguments. A new class must "
    "behave like the old one until its version is activated"
)


class _Applied(NamedTuple):
    entry: Entry[bytes]
    outcomes: list[Outcome]


class _View(NamedTuple):
    """What is compared of one node."""

    node: str
    applied_below: int
    digest: bytes
    checksums: Checksums
    recent: dict[int, _Applied]


class _Recorder(ReplicaObserver):
    """Remembers the recent entries of a replica, and passes all events on to its node."""

    def __init__(self, replica: Replica[StateMachine]) -> None:
        self.replica = replica
        self.recent = OrderedDict[int, _Applied]()
        self.observer = cast("Observer", executor_of(replica).observer)
        if not isinstance(own_machine(replica.machine), EmptyMachine):  # it runs a user's code
            executor_of(replica).observer = self

    def on_entry(self, slot: int, entry: Entry[bytes], outcomes: list[Outcome]) -> None:
        self.recent[slot] = _Applied(entry, outcomes)
        if len(self.recent) > MAX_RECENT:
            self.recent.popitem(last=False)
        self.observer.on_entry(slot, entry, outcomes)

    def on_snapshot(self, applied_below: int, checksummer: Checksummer) -> None:
        self.observer.on_snapshot(applied_below, checksummer)

    def on_install(self, checksummer: Checksummer) -> None:
        self.observer.on_install(checksummer)


class ReplicaCheck:
    """The latest replica of each node, and the differences that have been reported."""

    def __init__(self, seed: int) -> None:
        self._seed = seed
        self._recorders: dict[str, _Recorder] = {}
        self._reported: set[str] = set()

    def follow(self, node: str, replica: Replica[StateMachine]) -> None:
        """Add the replica of a node that has just started."""
        self._recorders[node] = _Recorder(replica)

    def check(self, current: Collection[str]) -> None:
        """Raise `AssertionError` for any difference. Only the `current` nodes are caught up."""
        differences = self._differences(current)
        if differences:
            raise AssertionError(self._report(differences))

    def warn(self, current: Collection[str]) -> None:
        """Like `check`, but log and show a warning, and only if a difference is new."""
        self._warn_of_drops()
        differences = self._differences(current)
        if not self._reported.issuperset(differences):
            _show_warning(self._report(differences))

    def _warn_of_drops(self) -> None:
        for recorder in self._recorders.values():
            for name, since in incidents_of(recorder.replica.machine).dropped.items():
                text = f"the nodes {describe_drop(name, since)}"
                if text not in self._reported:
                    self._reported.add(text)
                    _show_warning(text)

    def _report(self, differences: dict[str, list[str]]) -> str:
        self._reported.update(differences)
        lines = [f"- {what} ({', '.join(where)})" for what, where in differences.items()]
        return "\n".join([f"the replicas have diverged (seed {self._seed}):", *lines, ADVICE])

    def _differences(self, current: Collection[str]) -> dict[str, list[str]]:
        """Return a description of each difference, with the nodes that have it."""
        nodes = sorted(self._recorders)
        views = [self._view_of(node, catches_up=node in current) for node in nodes]
        differences: dict[str, list[str]] = {}
        for one, other in combinations(views, 2):
            for what in _compare(one, other):
                differences.setdefault(what, []).append(f"{one.node} and {other.node}")
        for node in nodes:
            replayed = self._recorders[node].observer.replay.difference
            if replayed is not None:
                differences.setdefault(f"after a restart, {replayed}", []).append(node)
        return differences

    def _view_of(self, node: str, *, catches_up: bool) -> _View:
        replica = self._recorders[node].replica
        recent = dict(self._recorders[node].recent)
        view = _View(node, replica.applied_below, replica.digest, {}, recent)
        with suppress(FaultError):  # the node itself reports a machine that fails
            if not _is_readable(replica):
                return view
            view = view._replace(checksums=checksums_of(replica.machine))
            missing = self._entries_from(replica.applied_below)
            if catches_up and missing:
                return _view_after(missing, view, _copy_of(replica))
        return view

    def _entries_from(self, slot: int) -> list[Entry[bytes]]:
        """Return the consecutive entries that any node has applied from this slot on."""
        known: dict[int, _Applied] = {}
        for recorder in self._recorders.values():
            known.update(recorder.recent)
        entries: list[Entry[bytes]] = []
        while slot in known:
            entries.append(known[slot].entry)
            slot += 1
        return entries


def _show_warning(text: str) -> None:
    log.warning("%s", text)
    try:
        warnings.warn(text, RuntimeWarning, stacklevel=1)  # the test is on another stack
    except RuntimeWarning as warning:  # as under `-W error`
        warnings.showwarning(warning, RuntimeWarning, "LocalCluster", 0)


def _is_readable(replica: Replica[Any]) -> bool:
    """Whether the machine can take another snapshot. Raises the error of a failed replica."""
    executor_of(replica).check_alive()
    if replica.applies_during_snapshots:
        return executor_of(replica).finisher is None
    return is_at_rest(replica)


def _copy_of(replica: Any) -> Replica[StateMachine]:
    """Copy a replica. `Replica.snapshot` would make its node compare that state with its peers."""
    executor = executor_of(replica)
    chunks = list(executor.stream())
    digest = digest_of(chunks)
    metadata = replica._start_description()
    copy = Replica[StateMachine](executor.make, limits=replica.limits, window=replica.window)
    copy.restore(replace(metadata, state_digest=digest.value(), size=digest.size), chunks)
    return copy


def _view_after(entries: list[Entry[bytes]], view: _View, copy: Replica[StateMachine]) -> _View:
    recent = dict(view.recent)
    for slot, entry in enumerate(entries, start=copy.applied_below):
        recent[slot] = _Applied(entry, copy.apply(slot, entry))
    return _View(view.node, copy.applied_below, copy.digest, checksums_of(copy.machine), recent)


def _compare(one: _View, other: _View) -> Iterator[str]:
    if one.applied_below != other.applied_below:
        return
    if one.digest != other.digest:
        yield f"the results of {_first_differing_command(one, other)} differ"
    for name in differing_names(one.checksums, other.checksums):
        yield f"the contents of {name} differ"


def _first_differing_command(one: _View, other: _View) -> str:
    for slot in sorted(one.recent.keys() & other.recent.keys()):
        entry, outcomes = one.recent[slot]
        for index, call in calls_in(entry).items():
            if outcomes[index] != other.recent[slot].outcomes[index]:
                return f"{name_of_call(call)} in slot {slot}"
    return "an earlier command"
