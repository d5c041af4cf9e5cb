"""What the operator understands of a node's error, or of the error of `paxos status`."""

import re
import sys
from typing import NamedTuple

MAX_WORDS = 60

GROUP = r"\(.*?\)|\b[A-Z]\b"
"""Nodes that agree, as in "(A, B)", or a single one."""


def offers_earlier_code(text):
    return bool(re.search(r"old code|ran last|undo that", text))


def links_to_other_remedies(refusal):
    """That section has three: a repair, snapshots before the deploy, and accepting the change."""
    return "#the-replay-rewrites-history" in refusal


def offers_repair(text):
    return "paxos repair" in text or links_to_other_remedies(text)


def refers_to_status(refusal):
    return "check `paxos status`" in refusal


def offers_acknowledgment(text):
    return "paxos acknowledge" in text


def automatic_repair_in(logged):
    """Return the words with which a node reports one. They only help to group the failures."""
    found = re.search(r"replay has repaired|replaces its database", logged)
    return found[0] if found else ""


def reports_unchecked_replay(logged):
    return "could not check its replay" in logged


def slot_of_unrecorded_crash(refusal):
    found = re.search(r"fails in slot (\d+), where it may have succeeded", refusal)
    return int(found[1]) if found else None


def is_alarm(logged_error):
    return bool(re.search(r"diverged|outvot|rewrite", logged_error))


def reports_overwritten_state(text):
    return bool(re.search(r"a peer's snapshot has replaced|as a precaution", text))


def is_about_lost_database(refusal):
    return "database" in refusal and "missing" in refusal


def is_transient(error):
    """Whether `paxos status` may succeed if the operator only waits."""
    return bool(re.search(r"no answer|no leader|try again", error)) and not is_alarm(error)


def nodes_to_take_back(error):
    """Return the nodes whose replay differs, if their earlier code is offered."""
    problems = filter(offers_earlier_code, problems_in(error))
    return [name for problem in problems for name in re.findall(r"replay on (\w)\b", problem)]


def says_to_go_back(text):
    return bool(re.search(r"[Gg]o back to the old code", text))


def is_too_long(text):
    is_about_deploys = re.search(r"diverged|outvot|replay|repair|acknowledge|earlier.state", text)
    return bool(is_about_deploys) and len(text.split()) > MAX_WORDS


def problems_in(error):
    return error.split("; ")


class Divergence(NamedTuple):
    text: str
    sides: tuple
    slots: range
    sources: list
    """The nodes from which it advises to repair."""

    @property
    def names(self):
        return [name for side in self.sides for name in side]

    @property
    def has_warning(self):
        return bool(re.search(r"may have answered calls|gives up calls", self.text))

    def side_of(self, name):
        return next((side for side in self.sides if name in side), [name])

    def opposite(self, name):
        """Return the nodes that are said to differ from this one."""
        return [other for side in self.sides if name not in side for other in side]


def sources_in(problem):
    return re.findall(r"--from (\w)\b", problem)


def divergences_in(error):
    found = []
    for problem in problems_in(error):
        sides = re.search(r"the replicas on (.*?) have diverged", problem)
        if sides is None:
            continue
        groups = tuple(re.findall(r"\b[A-Z]\b", side) for side in re.findall(GROUP, sides[1]))
        found.append(Divergence(problem, groups, slots_in(problem), sources_in(problem)))
    return found


def slots_in(problem):
    found = re.search(r"in slots? (\d+)(?: to (\d+))?", problem)
    if found is None:
        return range(sys.maxsize)
    return range(int(found[1]), int(found[2] or found[1]) + 1)
