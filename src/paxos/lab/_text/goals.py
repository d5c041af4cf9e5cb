"""What a lesson can ask for, and why an attempt can fail.

A goal implies everything that the moral of its lesson says about the run. A reason for failing is
made from the run itself.
"""

from collections.abc import Callable
from typing import Any

from paxos.lab._model.recording import Recording
from paxos.lab._model.tally import Candidate
from paxos.lab._text.captions import have, names
from paxos.lab._text.log_words import say_reply, unquoted
from paxos.proof.sim.log.commands import words_of_call

Goal = Callable[[Recording], object]
Miss = Callable[[Recording], str]


def _node(run: Recording, name: str) -> Any:
    return run.beats[-1].nodes[name]


def _is_chosen(value: str) -> Goal:
    return lambda run: any(c.value == value for c in run.tally.chosen)


def _proposals_of(run: Recording, name: str) -> list[Candidate]:
    return [c for c in run.tally.proposed if c.id.node_id == name]


def _wish_behind(run: Recording, proposal: Candidate) -> str | None:
    """Return what a proposer wanted when it made a proposal."""
    wish: str | None = run.beats[run.tally.proposed[proposal]].nodes[proposal.id.node_id].wants
    return wish


def _c_gives_up_cocoa(run: Recording) -> bool:
    wishes = [_wish_behind(run, proposal) for proposal in _proposals_of(run, "C")]
    return "cocoa" in wishes and bool(_node(run, "C").knows)


def _a_adopts_coffee(run: Recording) -> bool:
    of_coffee = [c for c in _proposals_of(run, "A") if c.value == "coffee"]
    return any(_wish_behind(run, proposal) != "coffee" for proposal in of_coffee)


def _c_learns_through_a(run: Recording) -> bool:
    """Whether C knows the decision, and a message that A sent after its crash has arrived."""
    crash = next(at for at, beat in enumerate(run.beats) if not beat.nodes["A"].is_up)
    later = [letter for letter in run.letters if letter.ends[0] == "A" and letter.sent > crash]
    return bool(_node(run, "C").knows) and any(letter.arrived for letter in later)


def _votes_late(run: Recording) -> bool:
    """Whether C has voted for coffee after tea was chosen."""
    votes = run.tally.votes.items()
    of_coffee = [at for vote, at in votes if (vote.voter, vote.candidate.value) == ("C", "coffee")]
    return any(voted > chosen for voted in of_coffee for chosen in run.tally.chosen.values())


def _waits_for_b(run: Recording) -> bool:
    """Whether a ballot started while B was down, and the value was chosen later."""
    chosen_at = min(run.tally.chosen.values(), default=0)
    starts = [at for at in run.tally.ballots.values() if at < chosen_at]
    return any(not run.beats[at].nodes["B"].is_up for at in starts)


def _is_duel(run: Recording) -> bool:
    begun = [ballot.node_id for ballot in run.tally.ballots]
    return min(begun.count("A"), begun.count("B")) >= 2 and not run.tally.chosen


def _b_votes(run: Recording) -> bool:
    of_tea = [c for c in run.tally.chosen if c.value == "tea"]
    return any("B" in run.tally.voters_of(c, run.last) for c in of_tea)


def _entries(run: Recording, slot: int) -> set[str]:
    return {c.value for c in run.tally.chosen if c.slot == slot}


def _decides_two_slots(run: Recording) -> bool:
    ballots = [c.id for c in run.tally.chosen]
    return len(set(ballots)) < len(ballots)


def _fills_hole(run: Recording) -> bool:
    return _entries(run, 0) == {"a no-op"} and _entries(run, 1) == {"milk = cold"}


def _a_learns(run: Recording) -> bool:
    return bool(_node(run, "A").is_up and _node(run, "A").knows)


def _c_decides_both(run: Recording) -> bool:
    return {c.slot for c in run.tally.chosen if c.id.node_id == "C"} >= {0, 1}


def _c_proposes_in_slot_1(run: Recording) -> bool:
    return any(c.slot == 1 for c in _proposals_of(run, "C"))


def _c_decides_only_slot_0(run: Recording) -> bool:
    c = _node(run, "C")
    has_decided = any((it.slot, it.id) == (0, c.ballot) for it in run.tally.chosen)
    return has_decided and c.leads and c.below <= 1 and not _c_proposes_in_slot_1(run)


def _new_member_leads(run: Recording) -> bool:
    """Whether a member of the first new membership leads."""
    old, *later = (set(it.members) for _, it in sorted(run.tally.configurations.items()))
    new = next((members for members in later if members != old), set[str]())
    return any(_node(run, name).leads for name in new)


def _c_reuses_slot_0(run: Recording) -> bool:
    return any(c.slot == 0 and run.tally.rivals_of(c) for c in _proposals_of(run, "C"))


def _reads_old_value(run: Recording) -> bool:
    """Whether a read returned a value of a key after a newer one was acknowledged."""
    if "reads-are-fresh" not in run.broken:  # the old value may have been written again
        return False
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


GOALS: dict[str, Goal] = {
    **{f"{value} is chosen": _is_chosen(value) for value in ("tea", "coffee")},
    "two values are chosen": lambda run: "agreement" in run.broken,
    "a ballot has two values": lambda run: "one-value-an-id" in run.broken,
    "C learns through A": _c_learns_through_a,
    "C gives up cocoa and learns": _c_gives_up_cocoa,
    "A adopts another value": _a_adopts_coffee,
    "C votes late": _votes_late,
    "a ballot waits for B": _waits_for_b,
    "A and B outbid each other": _is_duel,
    "B helps to choose tea": _b_votes,
    "one ballot decides two slots": _decides_two_slots,
    "a hole is filled": _fills_hole,
    "A learns another entry": lambda run: _a_learns(run) and "tea = hot" not in _entries(run, 0),
    "C decides two slots": _c_decides_both,
    "C decides only slot 0": _c_decides_only_slot_0,
    "a new member leads": _new_member_leads,
    "slot 0 is chosen twice": lambda run: len(_entries(run, 0)) > 1,
    "slot 1 is chosen twice": lambda run: len(_entries(run, 1)) > 1,
    "C reuses slot 0": _c_reuses_slot_0,
    "a read returns an old value": _reads_old_value,
    "a request is applied twice": lambda run: "exactly-once" in run.broken,
}
"""Each function returns a true value if the run has reached that goal."""


def _a_value_is_chosen(run: Recording) -> str:
    return next((f"The value {c.value} was chosen" for c in run.tally.chosen), "")


def _all_learn(run: Recording) -> str:
    views = run.beats[-1].nodes.values()
    if run.is_log or not all(view.knows for view in views):
        return ""
    return f"All nodes have decided on {names(sorted({view.knows.value for view in views}))}"


def _c_learns_too_easily(run: Recording) -> str:
    if not _node(run, "C").knows:
        return ""
    if _proposals_of(run, "C"):
        return "C learned the result, but did not want cocoa when it asked for votes"
    return "C learned the result before it could ask for votes"


def _have_learned(slot: int, *nodes: str) -> Miss:
    def reason(run: Recording) -> str:
        learners = [name for name in nodes if _node(run, name).below > slot]
        return f"{have(learners)} already learned what is chosen in slot {slot}" if learners else ""

    return reason


def _deposit_is_done(run: Recording) -> bool:
    answered = [it for it in run.exchanges.values() if it.answered is not None]
    deposits = [it for it in answered if words_of_call(it.question.call)[0] == "append"]
    is_done = any(say_reply(it.question.call, it.reply) == "done" for it in deposits)
    return is_done and not run.unanswered


def _if(condition: Goal, reason: str) -> Miss:
    return lambda run: reason if condition(run) else ""


MISSES: dict[str, Miss] = {
    "a value is chosen": _a_value_is_chosen,
    "tea is chosen": _if(_is_chosen("tea"), "The value tea was chosen"),
    "all nodes learn": _all_learn,
    "C learns": _c_learns_too_easily,
    "C learns without A": _if(lambda run: _node(run, "C").knows, "C learned the result without A"),
    "slot 0 keeps its entry": _if(
        lambda run: "tea = hot" in _entries(run, 0),
        "A majority has voted for tea = hot in slot 0, and that is final",
    ),
    "C proposes in slot 1": _if(_c_proposes_in_slot_1, "C has already proposed in slot 1"),
    "a follower learns slot 0": _have_learned(0, "B", "C"),
    "C learns slot 0": _have_learned(0, "C"),
    "B learns slot 1": _have_learned(1, "B"),
    "C learns slot 1": _have_learned(1, "C"),
    "A no longer leads": _if(
        lambda run: not _node(run, "A").leads,
        "A no longer leads, and will not answer from its old data",
    ),
    "the deposit is done": _if(
        _deposit_is_done, "The client got its answer, and has no reason to retry"
    ),
}
"""Each function says why a run that has not reached its goal has failed, or returns ""."""
