"""Chooses which steps to show after the network has healed.

A stuck cluster takes thousands of steps, most of which count ticks or repeat earlier ones. An
*exchange* is a timeout or request with the deliveries that follow it. One is shown if something
happens in it that has not been shown yet, either for its node or for two others.
"""

import re
from typing import NamedTuple

from paxos.workbench._cluster import RunStep

_MAX_SHOWN = 80
_MAX_EXCHANGE = 16
"""After this many steps, an exchange shows only its new events, and the steps that cause them."""

_EXAMPLES = 2
"""An event is shown for this many nodes, because a deadlock has two sides."""


class StepOutcome(NamedTuple):
    """A step, and what could be seen of it."""

    step: RunStep
    sent_kinds: frozenset[str]
    decides: bool
    printed: str


def highlights(outcomes: list[StepOutcome]) -> set[int]:
    """Return the IDs of the steps to show. They include the step that sent each shown message."""
    steps = {outcome.step.id: outcome.step for outcome in outcomes}
    examples: dict[object, set[str]] = {}
    shown: set[int] = set()
    for exchange in _exchanges(outcomes):
        starter = exchange[0].step.node
        new: list[StepOutcome] = []
        for outcome in exchange:
            nodes = examples.setdefault(_event(outcome), set())
            if not _is_idle(outcome) and starter not in nodes and len(nodes) < _EXAMPLES:
                nodes.add(starter)
                new.append(outcome)
        if not new:
            continue
        for outcome in exchange[:_MAX_EXCHANGE] + new:
            added = _with_causes(outcome.step, steps) - shown
            if len(shown) + len(added) > _MAX_SHOWN:
                return shown
            shown |= added
    return shown


def _exchanges(outcomes: list[StepOutcome]) -> list[list[StepOutcome]]:
    exchanges: list[list[StepOutcome]] = []
    for outcome in outcomes:
        if outcome.step.message is None or not exchanges:
            exchanges.append([])
        exchanges[-1].append(outcome)
    return exchanges


def _is_idle(outcome: StepOutcome) -> bool:
    has_effect = outcome.sent_kinds or outcome.decides or outcome.printed
    return outcome.step.verb in ("timeout", "request") and not has_effect


def _event(outcome: StepOutcome) -> object:
    """Return what a step has in common with its repetitions, whose numbers and values differ."""
    step = outcome.step
    received = None if step.message is None else step.message.kind
    unquoted = re.sub(r"'[^']*'", "", outcome.printed)
    words = frozenset(re.findall(r"\b[^\W\d]{2,}\b", unquoted)) - {step.value}
    return step.verb, received, outcome.sent_kinds, outcome.decides, words


def _with_causes(step: RunStep, steps: dict[int, RunStep]) -> set[int]:
    ids: set[int] = set()
    while step.id not in ids:
        ids.add(step.id)
        if step.message is not None:
            step = steps.get(step.message.cause, step)
    return ids
