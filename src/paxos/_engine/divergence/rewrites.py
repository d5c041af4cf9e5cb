"""Decides which differences of a replay rewrite history, so that the node must not serve."""

from collections.abc import Collection, Mapping
from enum import Enum, auto
from typing import NamedTuple

from paxos._engine.divergence.findings import MANUAL, MAX_NAMES, Difference, Span
from paxos._engine.divergence.record import Code
from paxos.errors import FaultError
from paxos.messages import MAX_NUMBER
from paxos.state_machine._fingerprints.command_code import (
    ANY_COMMAND,
    changed_commands,
    checksum_of,
)


class Refusing(Enum):
    """Which replays a node refuses, apart from those that lose a command."""

    NOTHING = auto()
    EDITS = auto()
    """A change between success and failure, or another state after the edit of a command."""

    ANY_STATE = auto()
    """Also another state without a known edit."""


class Rewrite(NamedTuple):
    """The first difference of a replay that rewrites history."""

    cause: str
    difference: Difference
    is_new_command: bool = False
    """Whether the code that ran last did not have this command, or these parameters."""

    is_unrecorded: bool = False
    """Whether the first result is unknown, and so may have been the same."""


class ChangedReplayError(FaultError):
    """A replay would change what clients have been told."""


class Rewrites:
    """Judges the differences of one replay."""

    def __init__(self, old: Code, new: Code, refusing: Refusing) -> None:
        """`old` is the class that ran last."""
        self.found: Rewrite | None = None
        self.last_suspect_slot = 0
        """The highest slot of any rewrite. A peer must confirm the replay through this slot."""

        self.refusing = refusing
        self.edited = changed_commands(old.fingerprints, new.fingerprints)
        self.is_rollback = old.is_rolled_back_by(new.fingerprints)
        self._old = old
        self._new = new
        self._edited_calls: Difference | None = None
        """The slots and the names of the edited commands that were replayed so far."""

        self._has_restored_calls = False
        self._restored_below = 0
        """After going back: the slots below this one have been run by this class before."""

        if self.is_rollback:
            self._restored_below = old.given_up_at(new.fingerprints, by=MAX_NUMBER)
        self._first_changed_success = MAX_NUMBER
        self._first_edited_success = MAX_NUMBER
        """The first slots of a success that is known to have changed, and of one that may have."""

        self.unedited_failures: Span | None = None
        """The slots in which a command had succeeded and now fails, although it was not edited."""

    @property
    def is_possible(self) -> bool:
        """Whether an edit may turn out to have rewritten history, even in an earlier entry."""
        return bool(self.edited) and self.refusing is not Refusing.NOTHING

    @property
    def earlier_code(self) -> int:
        """The checksum by which a peer reports the class that ran last."""
        return checksum_of(self._old.fingerprints)

    @property
    def is_restoring(self) -> bool:
        """Whether the code that ran last has only replayed the calls that differ from this code.

        If so, the states that it has recorded are not those of the first run.
        """
        return self._has_restored_calls and self._edited_calls is None

    @property
    def is_new_edit(self) -> bool:
        """Whether a rewrite was found that only the code of this deploy can have caused."""
        found = self.found
        if found is None or self.is_rollback:
            return False
        return not (found.is_new_command or found.is_unrecorded)

    @property
    def has_run_edit(self) -> bool:
        """Whether the replay has run a command with different code than in its first run."""
        return self._edited_calls is not None

    def changes_answers(self, answered_below: int) -> bool:
        """Whether the rewrite changes a success, in a slot that the node may have answered."""
        if self.found is not None and self.found.is_unrecorded:  # the edit may well be harmless
            return self._first_changed_success < answered_below
        return min(self._first_changed_success, self._first_edited_success) < answered_below

    def record_calls(self, slot: int, names: Collection[str]) -> Difference | None:
        """Note the commands of a replayed entry, before it is judged. Return the edited ones."""
        edited = tuple(name for name in dict.fromkeys(names) if self._is_edited(name, slot))
        if not edited:
            if any(self._key_of(name) in self.edited for name in names):
                self._has_restored_calls = True
            return None
        calls = Difference(slot, slot, commands=edited[: MAX_NAMES + 1])
        self._edited_calls = calls.merge(self._edited_calls)
        return calls

    def record_successes(
        self, slot: int, names: Mapping[int, str], failed: Collection[int]
    ) -> None:
        """Note the calls of a replayed entry that had succeeded. An edit may change any of them."""
        for index, name in names.items():
            if index not in failed and self._is_edited(name, slot) and not self._is_new(name):
                self._first_edited_success = min(self._first_edited_success, slot)

    def record_changed_success(self, slot: int) -> None:
        """Note that a call that had succeeded in this slot, or a later one, has another effect."""
        self._first_changed_success = min(self._first_changed_success, slot)

    def judge_outcome(self, slot: int, name: str, *, has_failed: bool) -> None:
        """Judge a command that has changed between success and failure."""
        change = "succeeded, but now fails" if has_failed else "failed, but now succeeds"
        if self._is_tolerated(slot) and not self._is_edited(name, slot):
            return
        if has_failed:
            self.record_changed_success(slot)
        if has_failed and not self._is_edited(name, slot):
            earlier = self.unedited_failures
            self.unedited_failures = Span(slot if earlier is None else earlier.first, slot)
        is_new = self._is_new(name)
        difference = Difference(slot, slot, in_results=True)
        cause = f"the command {name} in slot {slot} {change}"
        self._add(Rewrite(cause, difference, is_new_command=is_new and not has_failed))

    def judge_crash(self, slot: int, name: str) -> None:
        """Judge a bug in a command of a database, whose first result was not recorded."""
        if name in changed_commands(self._old.fingerprints_at(slot), self._new.fingerprints):
            cause = f"the edited command {name} fails in slot {slot}, where it may have succeeded"
            self._add(Rewrite(cause, Difference(slot, slot, in_results=True), is_unrecorded=True))

    def judge_lost_rejection(self, slot: int, name: str) -> None:
        """Judge a database command that was rejected, and now crashes, which undoes its changes."""
        if self._is_edited(name, slot):
            cause = f"the edited command {name} was rejected in slot {slot}, but now crashes"
            self._add(Rewrite(cause, Difference(slot, slot, in_results=True)))

    def judge_state(self, difference: Difference) -> None:
        """Judge a state that differs, or the timers and jobs of an entry."""
        calls = self._edited_calls
        if calls is None:
            # A hidden edit may have changed the state long before any outcome.
            if self.found is None or not (self.edited or self.found.is_new_command):
                self.record_changed_success(difference.first)
            self.judge_meaning(difference)
            return
        first = max(calls.first, difference.first)
        suspects = Difference(first, max(calls.last, first), attributes=difference.attributes)
        names = ", ".join(calls.commands[:MAX_NAMES])
        self._add(Rewrite(f"the code of {names} was edited, and {suspects}", suspects))

    def judge_meaning(self, difference: Difference) -> None:
        """Judge a difference in the state that no edited command is known to have caused."""
        tolerated = self._new.tolerated
        if tolerated is not None and set(difference.attributes) <= set(tolerated.attributes):
            return
        if self.refusing is Refusing.ANY_STATE:
            self._add(Rewrite(f"{difference}, and stop_serving is set", difference))

    def error(self, rewrite: Rewrite, node_id: str) -> ChangedReplayError:
        """Return the refusal."""
        return ChangedReplayError(
            f"the replay on {node_id} would rewrite history: {rewrite.cause}. The data directory "
            f"is intact. {self._next_step(rewrite)}. See {MANUAL}#the-replay-rewrites-history"
        )

    def _next_step(self, rewrite: Rewrite) -> str:
        if self._new.fingerprints and self._new.fingerprints == self._old.fingerprints:
            return (
                "No command seems to be edited. If a library or file that a command uses has "
                "changed, undo that. Otherwise, repair this node"
            )
        if self.is_rollback:
            return (
                "The code that you are rolling back has already run new calls. To keep them, "
                "start the code that this node ran last"
            )
        if rewrite.is_unrecorded:
            return "Start the node with the old code, which it ran last, before you deploy again"
        return (
            "Start the node with the old code, which it ran last, and make the change in a new "
            "version"
        )

    def _is_new(self, name: str) -> bool:
        """Whether the code that ran last did not have this command, or these parameters."""
        return self._old.signatures.get(name) != self._new.signatures.get(name)

    def _is_tolerated(self, slot: int) -> bool:
        tolerated = self._new.tolerated
        return tolerated is not None and tolerated.first <= slot <= tolerated.last

    def _key_of(self, name: str) -> str:
        return ANY_COMMAND if ANY_COMMAND in self.edited else name

    def _is_edited(self, name: str, slot: int) -> bool:
        key = self._key_of(name)
        if key not in self.edited or slot < self._restored_below:
            return False
        # Going back to the code that first ran this slot restores its history.
        return self._old.fingerprints_at(slot).get(key) != self._new.fingerprints[key]

    def _add(self, rewrite: Rewrite) -> None:
        self.last_suspect_slot = max(self.last_suspect_slot, rewrite.difference.last)
        if self.found is None and self.refusing is not Refusing.NOTHING:
            self.found = rewrite
