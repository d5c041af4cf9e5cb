"""Loads the lessons from `course.toml`, and checks their goals."""

from collections.abc import Callable
from importlib.resources import files
from typing import Any

import msgspec

from paxos.codec._decoders import decode_toml
from paxos.lab._model.recording import Recording
from paxos.lab._text.log_words import say_reply, unquoted
from paxos.proof.sim.log.commands import words_of_call


class Exercise(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One lesson."""

    title: str
    task: str
    hint: str
    start: str
    """The scenario that it starts with."""

    solution: tuple[str, ...]
    """Commands. `play` delivers everything, or lets time pass."""

    goal: str
    """The key in `CONDITIONS` that solves it."""

    missed_if: str = "all nodes learn"
    """The key in `CONDITIONS` that puts the goal out of reach."""

    moral: str = ""
    is_secret: bool = False
    """Whether the page hides which rule is missing. That rule is then the moral."""

    opening: str = (
        "Propose a value, click a message to deliver it, drop it with ✕, or crash a node."
    )
    """What the page says before the first move: where to begin, but not the solution."""

    refutes: tuple[str, ...] = ()
    """The misconceptions that it addresses, by their IDs in `paxos.proof.rules.table.BELIEFS`."""

    story: str = ""
    """The story that shows the removed rule at work, and leads to this lesson."""

    earlier: tuple[Exercise, ...] = ()
    """Released versions with another task. Saved links still contain their runs."""

    def version_for(self, run: Recording) -> Exercise:
        """Return the version of this lesson in which a run was started."""
        for version in self.earlier:
            if version.start in run.text_until(run.last):  # a question may precede it
                return version
        return self

    @property
    def rule(self) -> str:
        """The ID of the rule that it removes, or an empty string."""
        _, _, rest = self.start.partition(" breaks=")
        return rest.partition("\n")[0]


class Course(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The contents of `course.toml`, whose comments describe these fields."""

    agreement: str
    demo: tuple[tuple[str, str], ...]
    summary: tuple[tuple[str, str], ...]
    suspects: dict[str, str]
    chapters: dict[str, tuple[int, ...]]
    lessons: tuple[Exercise, ...]


COURSE = decode_toml((files("paxos.lab") / "course.toml").read_bytes(), Course)
LESSONS = COURSE.lessons
SEQUENCE = [number - 1 for numbers in COURSE.chapters.values() for number in numbers]
"""The indexes of the lessons, in the order in which to take them."""


def _node(run: Recording, name: str) -> Any:
    return run.beats[-1].nodes[name]


def _is_chosen(value: str) -> Callable[[Recording], bool]:
    return lambda run: any(c.value == value for c in run.tally.chosen)


def _proposed_by(run: Recording, name: str) -> set[str]:
    return {c.value for c in run.tally.proposed if c.id.node_id == name}


def _all_learn(run: Recording) -> bool:
    return not run.has_time and all(v.knows for v in run.beats[-1].nodes.values() if v.is_up)


def _votes_late(run: Recording) -> bool:
    """Whether a node has voted for another value after one was chosen."""
    votes = run.tally.votes.items()
    chosen = run.tally.chosen.items()
    return any(v.candidate.value != c.value and when > at for c, at in chosen for v, when in votes)


def _waits_for_b(run: Recording) -> bool:
    """Whether a ballot started while B was down, and a value was chosen later."""
    tried = any(not run.beats[at].nodes["B"].is_up for at in run.tally.ballots.values())
    return tried and bool(run.tally.chosen)


def _is_duel(run: Recording) -> bool:
    begun = [ballot.node_id for ballot in run.tally.ballots]
    return min(begun.count("A"), begun.count("B")) >= 2 and not run.tally.chosen


def _b_votes(run: Recording) -> bool:
    return any("B" in run.tally.voters_of(c, run.last) for c in run.tally.chosen)


def _entries(run: Recording, slot: int) -> set[str]:
    return {c.value for c in run.tally.chosen if c.slot == slot}


def _fills_hole(run: Recording) -> bool:
    return _entries(run, 0) == {"a no-op"} and _entries(run, 1) == {"milk = cold"}


def _a_learns(run: Recording) -> bool:
    return bool(_node(run, "A").is_up and _node(run, "A").knows)


def _c_decides_both(run: Recording) -> bool:
    return {c.slot for c in run.tally.chosen if c.id.node_id == "C"} >= {0, 1}


def _c_proposes_in_slot_1(run: Recording) -> bool:
    return any(c.slot == 1 and c.id.node_id == "C" for c in run.tally.proposed)


def _c_decides_only_slot_0(run: Recording) -> bool:
    has_decided = any(c.id.node_id == "C" for c in run.tally.chosen)
    return has_decided and not _c_proposes_in_slot_1(run)


def _new_member_leads(run: Recording) -> bool:
    start = max(run.tally.configurations)
    return any(_node(run, name).leads for name in run.tally.quorums_at(start).members)


def _reads_old_value(run: Recording) -> bool:
    """Whether a read returned a value of a key after a newer one was acknowledged."""
    writes: dict[str, list[tuple[int, str]]] = {}
    for question, asked, answered, reply in run.exchanges.values():
        if answered is None:
            continue
        answer = say_reply(question.call, reply)
        match unquoted(words_of_call(question.call)):
            case ["put", key, value] if answer == "done":
                writes.setdefault(key, []).append((answered, value))
            case ["get", key]:
                # Writes that are acknowledged in one step keep the order of their requests.
                acknowledged = sorted(writes.get(key, []), key=lambda write: write[0])
                values = ["nothing", *(it for at, it in acknowledged if at < asked)]
                if answer in values and answer != values[-1]:
                    return True
            case _:
                pass
    return False


def _all_are_answered(run: Recording) -> bool:
    return not run.unanswered


CONDITIONS: dict[str, Callable[[Recording], object]] = {
    "a value is chosen": lambda run: run.tally.chosen,
    **{f"{value} is chosen": _is_chosen(value) for value in ("tea", "coffee", "tea = hot")},
    "two values are chosen": lambda run: "agreement" in run.broken,
    "a ballot has two values": lambda run: "one-value-an-id" in run.broken,
    "all nodes learn": _all_learn,
    "C learns": lambda run: _node(run, "C").knows,
    "C proposes and learns": lambda run: _node(run, "C").knows and _proposed_by(run, "C"),
    "A proposes coffee": lambda run: "coffee" in _proposed_by(run, "A"),
    "a node votes for another value": _votes_late,
    "a ballot waits for B": _waits_for_b,
    "A and B outbid each other": _is_duel,
    "B votes for the chosen value": _b_votes,
    "two slots are chosen": lambda run: len({c.slot for c in run.tally.chosen}) >= 2,
    "a hole is filled": _fills_hole,
    "A learns another entry": lambda run: _a_learns(run) and "tea = hot" not in _entries(run, 0),
    "C decides two slots": _c_decides_both,
    "C learns slot 1": lambda run: _node(run, "C").below > 1,
    "C decides only slot 0": _c_decides_only_slot_0,
    "C proposes in slot 1": _c_proposes_in_slot_1,
    "a new member leads": _new_member_leads,
    "a slot is chosen twice": lambda run: any(map(run.tally.rivals_of, run.tally.chosen)),
    "a chosen slot is reused": lambda run: any(map(run.tally.rivals_of, run.tally.proposed)),
    "a read returns an old value": _reads_old_value,
    "a request is applied twice": lambda run: "exactly-once" in run.broken,
    "all clients have answers": _all_are_answered,
    "A no longer leads": lambda run: not _node(run, "A").leads,
    "a follower learns slot 0": lambda run: _node(run, "B").knows or _node(run, "C").knows,
    "B learns slot 1": lambda run: _node(run, "B").below > 1,
}
"""What a lesson can ask for. Each function returns a true value if the run has reached it."""

WHY_MISSED = {
    "tea = hot is chosen": "A majority has voted for tea = hot, and that is final",
    "C proposes in slot 1": "C has already heard of B's vote in slot 1",
    "C learns slot 1": "C has learned both slots without having to finish them",
    "a follower learns slot 0": "A follower has learned slot 0, and will pass it to any new leader",
    "A no longer leads": "A knows that it no longer leads, and will not answer from its old data",
    "all clients have answers": "The client got its answer, and has no reason to retry",
    "B learns slot 1": "B has learned what is chosen in slot 1, and will not vote there again",
    "C learns": "C has caught up, and knows that slot 0 is taken",
}
"""Why an attempt at a lesson about a log has failed, by its `missed_if`."""
