"""Applies the effects of a user's `Timers` and `Outbox` to the timers and queues of the objects."""

from collections.abc import Callable
from datetime import datetime

from paxos._history.call_receipts import checksum_of_effect
from paxos._history.objects import check_effects_were_allowed
from paxos.errors import MisuseError
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.timers import CALL
from paxos.objects._values.stored_coder import stored_coder_for
from paxos.state_machine._classes.application import TypedStateMachine
from paxos.state_machine._classic.undo import Tracker, tracker_of
from paxos.state_machine._declarations.effects import (
    CancelTimer,
    Effect,
    PutJob,
    SetTimer,
    effect_attributes,
    effects_of,
    in_fixed_order,
)
from paxos.state_machine._errors import CommandError, MachineError, words
from paxos.state_machine._once.host import JobQueue
from paxos.timing import NEVER


class EffectHost:
    """Connects one machine with its objects."""

    def __init__(self, own: TypedStateMachine, objects: Objects) -> None:
        """Raises `MisuseError` if the machine's `__init__` had effects."""
        effects = effects_of(own)
        if effects.recorded:
            raise MisuseError(
                f"{type(own).__name__}.__init__ uses {effects.recorded[0].attribute}, but it runs "
                "on each node at each start: do that in a command"
            )
        effects.host = self
        self._recorded = effects.recorded
        self._journal = tracker_of(own).journal
        self._objects = objects
        self._is_in_command = False
        self._checksum = 0
        self.has_timers = any(each.jobs is None for each in effect_attributes(type(own)))
        self._queues = queues_of(type(own))

    def now(self) -> datetime:
        """Return the time that the log has recorded."""
        if self._is_in_command:
            check_effects_were_allowed(self._objects)
        return self._objects.recorded_time()

    def check(self, effect: Effect) -> None:
        """Raise `MisuseError` if this effect could not be applied after the running command."""
        name = effect.attribute
        if not self._is_in_command:
            raise MisuseError(f"only a command that was sent to the cluster can change {name}")
        check_effects_were_allowed(self._objects)
        if not isinstance(effect, PutJob):
            return
        if reason := why_not_put(self._objects, name, self._queues[name].kind):
            raise MisuseError(reason)

    def run[A, R](self, command: Callable[[A], R], argument: A) -> R:
        """Run a command of the machine, and apply its effects unless it is undone."""
        if self._journal.disordered:  # `.call(...)` would encode such a dict out of order
            self._journal.restore_order(NEVER)
        self._is_in_command = True
        try:
            result = command(argument)
        except CommandError:  # its changes are kept
            self._apply_recorded()
            raise
        else:
            self._apply_recorded()
            return result
        finally:
            self._is_in_command = False
            self._recorded.clear()

    def take_checksum(self) -> int:
        """Return the checksum of the effects that were applied since the previous call."""
        checksum = self._checksum
        self._checksum = 0
        return checksum

    def _apply_recorded(self) -> None:
        effects = self._recorded
        if effects and self._journal.has_version_8:
            effects = in_fixed_order(effects)
        for effect in effects:
            change(self._objects, self._apply, effect)
            self._checksum = checksum_of_effect(effect, self._checksum)

    def _apply(self, effect: Effect) -> None:
        match effect:
            case SetTimer(attribute, key, delay_ms, payload):
                self._objects.set_call((CALL, attribute, key), delay_ms, payload)
            case CancelTimer(attribute, key):
                self._objects.cancel_call((CALL, attribute, key))
            case PutJob(attribute, job):
                queue = self._queues[attribute]
                self._objects.append(attribute, queue.kind, queue.stored_form(job))


def queues_of(cls: type) -> dict[str, JobQueue]:
    """Return the queue that each outbox of a class needs."""
    queues: dict[str, JobQueue] = {}
    for attribute in effect_attributes(cls):
        if attribute.jobs is not None:
            coder = stored_coder_for(attribute.jobs.annotation)
            queues[attribute.name] = JobQueue(f"queue[{coder.kind}]", coder.codec.with_stored_names)
    return queues


def why_not_put(objects: Objects, name: str, kind: str) -> str:
    """Return why an outbox cannot use the queue of its name, or an empty string."""
    found = objects.objects.get(name)
    if found is None or found.kind == kind:
        return ""
    return (
        f"the shared object {name!r} is a {found.kind}, but the outbox needs a {kind}: correct the "
        "clients that use it, and delete it"
    )


def change[R](objects: Objects, step: Callable[..., R], *arguments: object) -> R:
    """Change the objects between two commands. Nothing can undo that, so an error is fatal."""
    tracker: Tracker = vars(objects)[Tracker.KEY]
    run = tracker.run if tracker.always_undoes else tracker.run_without_undo
    try:
        return run(vars(objects), step, arguments)
    except BaseException as error:
        raise MachineError(f"a timer or a job was not stored: {words(error)}") from error
