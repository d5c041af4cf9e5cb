"""Resets the attributes and fields that a command has changed before their version is active.

Nodes with old code have no place for them, and neither has a snapshot. They are reset only when
the command ends, so that it can read what it has written.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from paxos.state_machine._classic.comparing import encoding_of
from paxos.state_machine._classic.journal import MISSING, Journal, State
from paxos.state_machine._classic.shapes import ClassicShape, TrackedStruct
from paxos.state_machine._classic.undo import Tracker


def watch_inactive_parts(tracker: Tracker, state: State) -> None:
    """Have each command reset what the active version lacks. Call this after each activation."""
    inactive = InactiveParts(tracker.attributes, state)
    tracker.journal.reset_inactive = inactive.reset if inactive.exist else None


class InactiveParts:
    """The parts of one machine's state that its active version lacks."""

    def __init__(self, attributes: Mapping[str, ClassicShape], state: State) -> None:
        version = state["active_version"]
        inactive = [shape for shape in attributes.values() if shape.since > version]
        # `__init__` may have replaced the value that the class gives to an attribute.
        self._initial = [(shape, encoding_of(state[shape.name])) for shape in inactive]
        has_fields = any(shape.codec.newest > version for shape in attributes.values())
        self.exist = has_fields or bool(inactive)

    def reset(self, state: State, journal: Journal) -> None:
        """Reset the parts that the running command has changed, before it is settled."""
        if not journal.may_drop:
            return
        for shape, initial in self._initial:
            if shape.since > journal.version and encoding_of(state.get(shape.name)) != initial:
                journal.drop(shape.name, shape.since)
                state[shape.name] = shape.codec.decode(initial)
        changed_containers = {id(step[1]) for step in journal.undo}
        for composite_shape, composite, before, _ in journal.composites:
            if composite_shape.codec.newest > journal.version:
                _reset_fields(composite_shape, composite, before, changed_containers, journal)


def _reset_fields(
    shape: TrackedStruct, composite: Any, before: Sequence[Any], changed: set[int], journal: Journal
) -> None:
    for (name, field), old in zip(shape.fields.items(), before, strict=True):
        if field.since <= journal.version:
            continue
        value = getattr(composite, name, MISSING)
        default = field.first()
        if value is default or encoding_of(value) == encoding_of(default):
            continue
        shape.set(composite, name, default)
        # `__post_init__` derives its fields again, as it does after a restart.
        is_derived = shape.post_init is not None and value is old and id(value) not in changed
        if not is_derived:
            journal.drop(field.name, field.since)
