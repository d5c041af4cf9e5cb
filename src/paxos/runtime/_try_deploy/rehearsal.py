"""Runs recent calls again on a copy of a state, so that two releases of a class can be compared.

A replay has only the calls since the last snapshot or commit, which may be none.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from enum import Enum, auto
from itertools import chain
from typing import Final
from zlib import crc32

from msgspec import Struct

from paxos.log.entries import Commands
from paxos.state_machine._calls.composite import Composite, own_machine
from paxos.state_machine._calls.sessions import ClientRequest, Outcome, encode_request, rejection_of
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._disk.stored import is_ahead
from paxos.state_machine._errors import CommandError, words
from paxos.state_machine._fenced_calls import is_for_objects
from paxos.state_machine._inspection.checksums import Checksums, checksums_of
from paxos.state_machine._inspection.logged_calls import commands_of, typed_name_of
from paxos.state_machine._replica.executor import is_crash
from paxos.state_machine._replica.replica import Replica, executor_of
from paxos.state_machine._replica.tracing import RunningCall, Tracer

RECENT_CALLS: Final = 1000
CALLS_PER_COMMAND: Final = 20
"""The latest calls are rehearsed, and also the latest of each command, however old they are."""

UNTYPED: Final = "apply"
"""The name of every command of a class that decodes them itself."""


class Ending(Enum):
    """How a call has ended."""

    SUCCEEDED = auto()
    REJECTED = auto()
    CRASHED = auto()
    VIOLATED_CONSTRAINT = auto()


class Run(Struct, array_like=True, gc=False):
    """A call for which the user's code has really run."""

    slot: int
    name: str
    version: int
    ending: Ending
    checksum: int
    error: str = ""


class Rehearsal(Struct):
    """What a class has done with the calls."""

    runs: list[Run]
    states: list[tuple[str, Checksums]]
    """Some of the states, each with the command that led to it. The final one has no name."""


class Recorder:
    """Collects the runs of a replica."""

    def __init__(self, replica: Replica[StateMachine], tracer: Tracer) -> None:
        self.runs: list[Run] = []
        self._replica = replica
        self._tracer = tracer
        self._is_typed = bool(commands_of(replica.machine))
        executor_of(replica).tracer = self._trace

    def _trace(self, call: RunningCall, run: Callable[[bytes], bytes]) -> bytes:
        has_receipt = is_ahead(self._replica.machine)
        if has_receipt or is_for_objects(call.command):
            return run(call.command)
        try:
            answer = self._tracer(call, run)
        except CommandError as error:
            self._add_failure(call, error)
            raise
        self._add(call, Ending.SUCCEEDED, answer)
        return answer

    def _add_failure(self, call: RunningCall, error: CommandError) -> None:
        verdict, reason = rejection_of(error)
        cause = error.__cause__
        if cause is None or not is_crash(Outcome(None, 0, verdict, reason)):
            self._add(call, Ending.REJECTED, reason)
        elif type(cause).__name__ == "IntegrityError":  # as every database driver calls it
            self._add(call, Ending.VIOLATED_CONSTRAINT, reason, words(cause))
        else:
            self._add(call, Ending.CRASHED, reason, words(cause))

    def _add(self, call: RunningCall, ending: Ending, result: bytes, error: str = "") -> None:
        name = typed_name_of(call.command) if self._is_typed else UNTYPED
        version = own_machine(self._replica.machine).active_version
        self.runs.append(Run(call.slot, name, version, ending, crc32(result), error))


def select_calls(calls: Iterable[bytes], omitted: Container[str]) -> list[bytes]:
    """Choose which of the user's calls to rehearse, and keep their order."""
    recent: deque[tuple[int, bytes]] = deque(maxlen=RECENT_CALLS)
    by_name = defaultdict[str, deque[tuple[int, bytes]]](lambda: deque(maxlen=CALLS_PER_COMMAND))
    for position, call in enumerate(calls):
        name = typed_name_of(call)
        if not is_for_objects(call) and name not in omitted:
            recent.append((position, call))
            by_name[name].append((position, call))
    return [call for _, call in sorted(set(chain(recent, *by_name.values())))]


def has_every_call(selected: Sequence[bytes]) -> bool:
    """Whether `select_calls` has left out none for its age."""
    return len(selected) < RECENT_CALLS


def rehearse(
    replica: Replica[StateMachine],
    calls: Sequence[bytes],
    omitted: Container[str],
    tracer: Tracer,
    *,
    samples: int,
) -> Rehearsal:
    """Run the calls, and then those of the pending timers.

    Later calls may overwrite a difference, so the state is also checksummed after the first
    `samples` successes of each command.
    """
    runs = Recorder(replica, tracer).runs
    states: list[tuple[str, Checksums]] = []
    successes = Counter[str]()
    for call in chain(calls, _calls_of_timers(replica, omitted)):
        request = encode_request(ClientRequest(None, 0, 0, call))
        replica.apply(replica.applied_below, Commands((request,)))
        run = runs[-1]
        if run.ending is Ending.SUCCEEDED and successes[run.name] < samples:
            successes[run.name] += 1
            states.append((run.name, checksums_of(replica.machine)))
    states.append(("", checksums_of(replica.machine)))
    return Rehearsal(runs, states)


def _calls_of_timers(replica: Replica[StateMachine], omitted: Container[str]) -> Iterator[bytes]:
    """This is lazy, so that it includes the timers that the other calls have set."""
    machine: object = replica.machine
    if isinstance(machine, Composite):
        yield from select_calls(machine.pending_calls(), omitted)
