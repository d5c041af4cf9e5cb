"""Says what a run without a rule has led to, and what the same steps lead to with it."""

from paxos.lab._model.recording import Exchange, Recording
from paxos.lab._model.tally import up_to
from paxos.lab._text.captions import names
from paxos.lab._text.log_words import say_call, say_reply

ORDINALS = ("first", "second", "third")

NO_VIOLATION = "No invariant is violated."


def chosen_values(run: Recording, at: int) -> str:
    """List the distinct values that are chosen up to this beat."""
    return " and ".join(_chosen(run, at)) or "nothing"


def _chosen(run: Recording, at: int) -> list[str]:
    return list(dict.fromkeys(candidate.value for candidate in up_to(at, run.tally.chosen)))


def outcomes(run: Recording, at: int, correct: Recording, other: int) -> tuple[str, str]:
    """Describe both runs up to these beats. Both texts are empty if `chosen_values` says it all."""
    if run.is_log:
        return _outcomes_of_logs(run, at, correct, other)
    if len(_chosen(run, at)) > 1:
        return "", ""
    if wrong := _wrong_beliefs(run, at):
        return wrong, _wrong_beliefs(correct, other) or "No node is wrong."
    if violation := _violation(run, at):
        return violation, _violation(correct, other) or NO_VIOLATION
    if _chosen(run, at) == _chosen(correct, other):
        for describe in (_knowledge, _leaders, _ballots):
            if describe(run, at) != describe(correct, other):
                return describe(run, at), describe(correct, other)
    return "", ""


def _violation(run: Recording, at: int) -> str:
    """Describe the latest violation up to this beat, if any."""
    found = [it for name, it in run.broken.items() if it[0] <= at and not run.is_premise(name)]
    _, sentence = max(found, default=(0, ""))
    return sentence


# One decision.


def _wrong_beliefs(run: Recording, at: int) -> str:
    """Name the nodes that have learned a value which is not chosen."""
    believers: dict[str, list[str]] = {}
    for name, view in run.beats[at].nodes.items():
        if view.knows and view.knows.value not in _chosen(run, at):
            believers.setdefault(view.knows.value, []).append(name)
    sentences: list[str] = []
    for value, nodes in believers.items():
        believe = "believes" if len(nodes) == 1 else "believe"
        sentences.append(f"{names(nodes)} wrongly {believe} that {value} is chosen.")
    return " ".join(sentences)


def _knowledge(run: Recording, at: int) -> str:
    """Say which running nodes know no decision."""
    running = {name: view for name, view in run.beats[at].nodes.items() if view.is_up}
    unaware = [name for name, view in running.items() if not view.knows]
    if len(unaware) == len(running):
        return "No node knows a decision."
    if unaware:
        return f"{names(unaware)} {'knows' if len(unaware) == 1 else 'know'} no decision."
    return "All running nodes know the decision."


def _leaders(run: Recording, at: int) -> str:
    """Say which nodes have lost the lead."""
    marks = [mark for beat in run.beats[: at + 1] for mark in beat.marks.items()]
    deposed = sorted({name for name, mark in marks if mark == "resigns"})
    return f"{names(deposed)} lost the lead." if deposed else "No node lost the lead."


def _ballots(run: Recording, at: int) -> str:
    ballots = [str(ballot) for ballot in up_to(at, run.tally.ballots)]
    return f"The ballots are {names(ballots)}." if len(ballots) > 1 else "No second ballot begins."


# A log.


def _outcomes_of_logs(run: Recording, at: int, correct: Recording, other: int) -> tuple[str, str]:
    """Describe the same slots and the same call in both runs."""
    slots = _slots_to_compare(run, at)
    requests = [exchange for exchange in run.exchanges.values() if exchange.asked <= at]
    call = requests[-1].question.call if requests else None
    above = _log_outcome(run, at, slots, call)
    below = _log_outcome(correct, other, slots, call)
    # The explorer stops at the first violation, which may be before any harm shows.
    has_rivals = any(map(run.tally.rivals_of, up_to(at, run.tally.proposed)))
    shows_harm = above != below and (has_rivals or not run.is_explored)
    violation = _violation(run, at)
    if shows_harm or not violation:
        return above, below
    return f"{above} {violation}", f"{below} {_violation(correct, other) or NO_VIOLATION}"


def _slots_to_compare(run: Recording, at: int) -> list[int]:
    """Return the last two slots that were reused, or else the last two that are chosen."""
    proposed = up_to(at, run.tally.proposed)
    reused = {candidate.slot for candidate in proposed if run.tally.rivals_of(candidate)}
    chosen = {candidate.slot for candidate in up_to(at, run.tally.chosen)}
    return sorted(reused or chosen)[-2:]


def _log_outcome(run: Recording, at: int, slots: list[int], call: object) -> str:
    """Say what these slots hold, what the leader has, and how a client's call was answered."""
    chosen = up_to(at, run.tally.chosen)
    facts: list[str] = []
    for slot in slots:
        values = dict.fromkeys(candidate.value for candidate in chosen if candidate.slot == slot)
        facts.append(f"Slot {slot}: {' and '.join(values) or 'open'}.")
    for candidate in up_to(at, run.tally.proposed):
        is_pending = candidate.slot in slots and candidate not in chosen
        if is_pending and run.tally.rivals_of(candidate):
            facts.append(f"{candidate.id.node_id} proposes {candidate.value} there, too.")
    leader = run.leader_at(at)
    if not leader:
        facts.append(_why_leaderless(run, at))
    elif data := run.beats[at].nodes[leader].holds:
        facts.append(f"{leader} has {data}.")
    return " ".join([*facts, *_answers(run, at, call)])


def _why_leaderless(run: Recording, at: int) -> str:
    """Say that no node leads, and why if the running nodes cannot change that."""
    running = {name: view for name, view in run.beats[at].nodes.items() if view.is_up}
    slot = max((view.below for view in running.values()), default=0)
    if run.tally.quorums_at(slot).has_phase1(running):
        return "No node leads yet."
    return f"No node can lead, because too many members of slot {slot} are down."


def _answers(run: Recording, at: int, call: object) -> list[str]:
    """Say how a call was answered. If its node got it more than once, tell the copies apart."""
    copies = [it for it in run.exchanges.values() if it.asked <= at and it.question.call == call]
    if not copies:
        return []
    last = copies[-1]
    quoted = f"“{say_call(last.question.call)}”"
    copies = [it for it in copies if it.question.node_id == last.question.node_id]
    if len(copies) == 1:
        return [f"{quoted} gets {_answer(run, at, last)}."]
    if len(copies) > len(ORDINALS):
        return [f"The last {quoted} gets {_answer(run, at, last)}."]
    numbered = zip(ORDINALS, copies, strict=False)
    return [f"The {ordinal} {quoted} gets {_answer(run, at, it)}." for ordinal, it in numbered]


def _answer(run: Recording, at: int, exchange: Exchange) -> str:
    """Quote the answer to a request, or say why there is none."""
    question, _, answered, reply = exchange
    if answered is not None and answered <= at:
        return f"“{say_reply(question.call, reply)}”"
    asked = question.node_id
    beat = run.beats[at]
    if not beat.nodes[asked].is_up:
        return f"no answer, because {asked} is down"
    running = [name for name, view in beat.nodes.items() if view.is_up]
    reachable = [name for name in running if beat.cut.isdisjoint({(asked, name), (name, asked)})]
    if beat.nodes[asked].leads and not run.quorums_at(at).has_phase2(reachable):
        return f"no answer, because {asked} cannot reach a quorum"
    ballot = beat.nodes[asked].ballot
    willing = [name for name, view in beat.nodes.items() if view.promised <= ballot]
    if beat.nodes[asked].leads and not run.quorums_at(at).has_phase2(willing):
        return f"no answer, because a higher ballot has replaced {ballot}"
    if beat.nodes[asked].leads and not run.quorums_at(at).is_member(asked):
        return f"no answer, and {asked} is not a member"
    if not beat.nodes[asked].leads and run.beats[exchange.asked].nodes[asked].leads:
        return f"no answer, and {asked} no longer leads"
    return "no answer so far"
