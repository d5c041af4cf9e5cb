"""The mutants of each rule, by rule ID: for a single decision, for a log, or both."""

from collections import UserDict
from collections.abc import Hashable
from dataclasses import replace
from typing import Any

from paxos.errors import MisuseError
from paxos.heartbeat import Heartbeats
from paxos.log.log import Log
from paxos.log.log_node import LogNode
from paxos.log.proposer import LogProposer
from paxos.log.reads import ReadLeases, Reads
from paxos.proof.rules.breakage import Breakage
from paxos.proof.rules.table import RULES


class _Mutants(UserDict[str, Any]):
    """Holds the class names of each mutant, and imports the classes at the first lookup.

    Together, the mutants load most of the library, which a proof or a search does not depend on.
    """

    def __getitem__(self, key: str) -> Breakage:
        mutant = self.data[key]
        if isinstance(mutant, Breakage):
            return mutant
        imported = self.data[key] = Breakage.named(*mutant)
        return imported


MUTANTS = _Mutants({rule.id: rule.classes for rule in RULES if rule.classes})
LOG_MUTANTS = _Mutants({rule.id: rule.log_classes for rule in RULES if rule.log_classes})


def mutants_of_a_log(rule: str) -> Breakage:
    """Return the mutants that break a rule. Raises `MisuseError` if a log has no such rule."""
    if rule not in LOG_MUTANTS:
        raise MisuseError(f"unknown log rule {rule!r}: use one of {', '.join(sorted(LOG_MUTANTS))}")
    return LOG_MUTANTS[rule]


def log_without[T: Hashable](breakage: Breakage, log: Log[T]) -> Log[T]:
    """Return the same log, rebuilt with the mutant's classes."""
    slots = log.slots
    proposer = breakage.made_part(LogProposer[T], log.proposer)
    blank = breakage.with_roles(slots.blank)
    nodes = tuple(map(breakage.with_roles, slots.nodes))
    slots = replace(slots, blank=blank, nodes=nodes)
    return breakage.made_part(Log[T], replace(log, slots=slots, proposer=proposer))


def log_node_without[T: Hashable](breakage: Breakage, node: LogNode[T]) -> LogNode[T]:
    """Return the same log node, rebuilt with the mutant's classes."""
    made = replace(
        node,
        log=log_without(breakage, node.log),
        heartbeats=breakage.made_part(Heartbeats, node.heartbeats),
        reads=breakage.made_part(Reads, node.reads),
        leases=breakage.made_part(ReadLeases, node.leases),
    )
    return breakage.made_part(LogNode[T], made)
