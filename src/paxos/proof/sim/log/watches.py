"""Client processes watch the shared dict, each with a real `ObjectReader`, while it changes."""

from collections.abc import Callable

from msgspec import msgpack

from paxos.objects._leases.lease_client import LeaseClient
from paxos.objects._leases.pending_call import PendingCall
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.structs import RawChange, Watched
from paxos.objects._waiting.reader import RETRY_DELAY, Entries, ObjectReader, Step
from paxos.proof.sim.log.activity import Activity, entries_of
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.log.clients import DICT
from paxos.proof.sim.log.programs import Program
from paxos.state_machine._classes.application import Call

WATCHERS = 2
NO_CHANGES = msgpack.encode({})


class Watches(Activity):
    """Checks that each watcher's copy follows the states of the dict, and eventually catches up."""

    claim = "watches-follow"

    def set_up(self) -> None:
        self._copies: dict[LeaseClient, Entries] = {}
        """Each process's copy of the dict, built from the updates so far."""

        self._states: dict[int, Entries] = {}
        """The contents of the dict after each slot, keyed by the number of its latest change."""

    def act(self, program: Program) -> None:
        """Sometimes start a watch, at most once per process. Only `WATCHERS` programs watch."""
        is_watching = program.holder in self._copies
        if program.number >= WATCHERS or is_watching or self.rng.random() > 0.2:
            return
        holder = program.holder  # the lease client, which identifies the process
        steps = ObjectReader(*DICT).watch()
        copy = Entries()
        self._copies[holder] = copy

        def resume(answer: object = None) -> None:
            """Pass the last step's answer to the watch, update the copy, and do the next step."""
            step = steps.send(answer)
            while isinstance(step, list):  # changes to apply; any other step needs I/O
                for key, value in step:
                    if value is None:
                        copy.pop(key, None)
                    else:
                        copy[key] = value
                step = steps.send(None)
            # `Watched` means that the watcher waits for the changes after number `step.number`.
            # Its copy must match the dict as of that change, if that state was recorded.
            if isinstance(step, Watched) and self._states.get(step.number, copy) != copy:
                actual = f"{self._states[step.number]} after change {step.number}"
                self.verdicts.report(self.claim, f"a watcher has {copy}, but the dict was {actual}")
            self.time.changes += 1  # makes the timeline reevaluate the goal that it waits for
            self._perform(program, holder, step, resume)

        resume()

    def _perform(
        self, program: Program, holder: LeaseClient, step: Step, resume: Callable[[object], None]
    ) -> None:
        """Perform one step of a watch, retrying on failure, unless its process has died."""

        def retry(_: float) -> None:
            self.time.put_in(RETRY_DELAY, self._perform, program, holder, step, resume)

        if program.holder is not holder:  # each new process has a new lease client
            return
        if isinstance(step, Watched):  # wait for the changes after number `step.number`

            def answered(changes: dict[int, list[RawChange] | None], _: float) -> None:
                if not changes:  # nothing has changed, so poll again
                    self._perform(program, holder, step, resume)
                    return
                dict_changes = changes[0]  # keyed by index, and only one object is watched
                self._check_changes(step.number, dict_changes)
                resume(dict_changes)

            # Long-poll until the result differs from `NO_CHANGES`.
            poll = PendingCall(Objects.news.call([step]), answered, failed=retry)
            program.send(poll, unless=NO_CHANGES)
        elif isinstance(step, Call):
            program.send(PendingCall(step, lambda answer, _: resume(answer), failed=retry))
        elif isinstance(step, float):  # a delay in seconds
            self.time.put_in(step, resume, None)

    def _check_changes(self, after: int, changes: list[RawChange] | None) -> None:
        """Check that no change is skipped, unless the node reports that it has discarded some."""
        if changes is None:
            self.verdicts.reach(self.claim)
            return
        numbers = [after, *(change.number for change in changes)]
        known = {number for number in self._states if after < number < numbers[-1]}
        if numbers != sorted({*numbers, *known}):
            got = f"the changes {numbers[1:]} after {after}"
            self.verdicts.report(self.claim, f"a watcher gets {got}, not {sorted(known)}")

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """Record the state of the dict."""
        if DICT[0] in objects.objects:
            self._states[objects.objects[DICT[0]].changed] = entries_of(objects, DICT[0])

    def unmet(self, program: Program, objects: Objects) -> str | None:
        """Check that the watcher has caught up."""
        entries = entries_of(objects, DICT[0])
        copy = self._copies.get(program.holder, entries)
        return None if copy == entries else f"a watcher still has {copy} instead of {entries}"
