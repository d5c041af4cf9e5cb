"""`paxos explore`: try every order of events within bounds."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from functools import cached_property
from typing import Any, TypeAlias

from msgspec import to_builtins

from paxos.cli.explore_bounds import Search, searches_of, specification_bounds, untested
from paxos.cli.output import (
    FAILED,
    OK,
    UNKNOWN,
    Answer,
    Output,
    name_of_file,
    plural,
    print_transcript,
    write_diagrams,
    write_text,
)
from paxos.cli.progress import ProgressLine, watch_search
from paxos.cli.rules import rule_named
from paxos.proof.rules.rule import FoundBy, Rule
from paxos.proof.scenario.happenings import Broke, TraceEvent
from paxos.proof.scenario.invariants import INVARIANTS
from paxos.proof.scenario.transcript import lab_command, write
from paxos.proof.sim.player import Player, play
from paxos.proof.verify import Counterexample, Plan, Result, Sometimes, specification
from paxos.proof.verify.lamport import EXACT_COUNT
from paxos.proof.verify.log_explore import LogCounterexample, LogResult
from paxos.proof.verify.verdicts import DECIDES, NO_ERROR

AnyResult: TypeAlias = Result | LogResult

AGREEMENT = "agreement"
HARM = (AGREEMENT, DECIDES, NO_ERROR.id, EXACT_COUNT)
"""Failures in their own right. Other mistakes may lead to two chosen values."""

ENOUGH = 200_000
"""The states after which one of several searches ends. The library needs 126,000 at most."""

FURTHER = 100_000
"""The states after which nobody looks any further for two chosen values."""


def explore(options: argparse.Namespace, out: Output) -> Answer:
    """Explore one decision or a log, or count the states of Lamport's specification.

    The claim is that no invariant breaks; with `--break`, that one does.
    """
    rule = None if options.breaks is None else rule_named(options.breaks)
    if options.spec or (rule is not None and rule.found_by is FoundBy.EXACT_COUNT):
        return _count(options, out, rule)
    searches = searches_of(options, rule)
    if len(searches) > 1 and options.max_states is None:
        options.max_states = ENOUGH
    with ProgressLine(out) as line:
        watch = watch_search(options, line)
        plan = Plan(_only(rule), symmetry=not options.no_symmetry, watch=watch)
        results = _explored(searches, plan, out)
    found = Exploration(results, line.seconds, rule)
    found.show(out)
    if found.played is not None:
        if options.save is not None:
            write_text(options.save, found.played.text, out)
            out.print(
                f"see it in the browser: {lab_command(name_of_file(options.save), options.own)}"
            )
        cluster = found.played.cluster
        write_diagrams(options, out, cluster, found.happenings, found.title)
    code, error = found.conclude()
    return code, found.as_json() | error


def _explored(searches: dict[str, Search], plan: Plan, out: Output) -> list[AnyResult]:
    """Search until something is wrong, and on until two values are chosen, if that ever happens.

    Two chosen values are easier to understand than the mistake that leads there.
    """
    results, first, more = list[AnyResult](), list[AnyResult](), 0
    for words, search in searches.items():
        result = search(plan)
        if plan.only is None and result.violation and result.violation.invariant not in HARM:
            out.print(f"{': '.join(result.violation)}. Does that lead to two chosen values?")
            first, plan = [result], replace(plan, only=AGREEMENT)
            result = search(plan)
        if isinstance(result, Result) and result.bounds.cluster.disjoint_quorums:
            out.print(f"{result.bounds.left_out}: messages go only to them")
        results.append(result)
        if words:
            out.print(f"{result.progress.states:>11,} states  {words}")
        more += result.progress.states if first else 0
        if result.violation is not None or more > FURTHER:
            break
    return results if results[-1].violation else results + first


def _only(rule: Rule | None) -> str | None:
    """The invariant that a rule's mutant must break. It may break others before."""
    if rule is None:
        return None
    if rule.breaks == "progress":
        return DECIDES
    return rule.breaks if rule.breaks in {each.id for each in INVARIANTS} else None


@dataclass(frozen=True)
class Exploration:
    """The results of some searches. Only the last one may have a counterexample, shown as a run."""

    results: Sequence[AnyResult]
    seconds: float
    rule: Rule | None = None
    """The rule that the nodes ignored."""

    @property
    def last(self) -> AnyResult:
        """The result that may have a counterexample."""
        return self.results[-1]

    @property
    def stopped(self) -> str | None:
        """Why some states were not seen, or None."""
        return next((each.stopped for each in self.results if each.stopped is not None), None)

    @property
    def title(self) -> str:
        """One line about the counterexample. Empty if there is none."""
        wrong = self.last.counterexample
        if wrong is None:
            return ""
        without = "" if self.rule is None else f"Without {self.rule.id}: "
        return f"{without}{wrong.violation.invariant} breaks in {plural(wrong.steps, 'step')}"

    @cached_property
    def played(self) -> Player | None:
        """The counterexample as a scenario with its output. None for a log, which has none."""
        wrong = self.last.counterexample
        if not isinstance(wrong, Counterexample):
            return None
        comment = f"{self.title}.\n{wrong.violation.sentence}."
        if self.rule is not None:
            comment += f"\nThe rule: {self.rule.rule} ({self.rule.source})"
        return play(write(wrong.opening, wrong.commands, comment))

    @property
    def transcript(self) -> str | None:
        """The counterexample as text."""
        wrong = self.last.counterexample
        if isinstance(wrong, LogCounterexample):
            return wrong.text
        return None if self.played is None else self.played.text

    @property
    def happenings(self) -> list[TraceEvent]:
        """The events of the counterexample. The last one is the broken invariant."""
        violation, played = self.last.violation, self.played
        if violation is None or played is None:
            return []
        known = {broken.invariant for broken in played.broken}
        if violation.invariant in known or played.has_failed:
            return list(played.happenings)
        return [*played.happenings, Broke(*violation)]

    def conclude(self) -> tuple[int, dict[str, str]]:
        """The exit code, and the error if there is one.

        Without `--break`, success means that no invariant broke; with it, that one did.
        """
        violation, rule = self.last.violation, self.rule
        if violation is not None:
            error = {"error": f"{violation.invariant} is broken: {violation.sentence}"}
            return (FAILED, error) if rule is None else (OK, {})
        if self.stopped is not None:
            return UNKNOWN, {"error": f"not exhausted: {self.stopped}. This proves nothing"}
        if rule is not None:
            return FAILED, {"error": f"without {rule.id} nothing goes wrong within these bounds"}
        return OK, {}

    def as_json(self) -> dict[str, Any]:
        """The results. `scenario` is the text of a file for `paxos replay`."""
        wrong, steps = self.last.counterexample, [asdict(each.progress) for each in self.results]
        invariant, sentence = self.last.violation or (None, None)
        total = {
            name: (max if name in {"depth", "bytes"} else sum)(each[name] for each in steps)
            for name in steps[0]
        }
        return total | {
            "exhausted": self.stopped is None and invariant is None,
            "stopped": self.stopped,
            "renamings": max(each.renamings for each in self.results),
            "local_states": sum(each.local_states for each in self.results),
            "messages": sum(each.messages for each in self.results),
            "steps_computed": sum(each.steps for each in self.results),
            "seconds": round(self.seconds, 3),
            "rate": round(total["states"] / max(self.seconds, 0.001)),
            "always": self._always(when_quiet=False),
            "sometimes": self._sometimes,
            "when_quiet": self._always(when_quiet=True),
            "violated": invariant,
            "sentence": sentence,
            "steps": None if wrong is None else wrong.steps,
            "scenario": None if self.played is None else self.played.text,
            "transcript": self.transcript,
            "untested": untested([each.bounds for each in self.results]),
        }

    def _always(self, *, when_quiet: bool) -> list[dict[str, Any]]:
        """The invariants that must hold always, or only when quiet, each with a verdict."""
        holds = "holds" if self.stopped is None and self.last.violation is None else "so far"
        return [
            asdict(each) | {"verdict": holds if each.holds else "broken"}
            for each in {
                each.id: each for result in self.results for each in result.always
            }.values()
            if (each.id == DECIDES) is when_quiet
        ]

    @property
    def _sometimes(self) -> list[Sometimes]:
        """The situations that the searches looked for: those of the invariants that they tested."""
        tested = {each.id for result in self.results for each in result.always}
        untested = {each.id for each in INVARIANTS} - tested
        every = [each for result in self.results for each in result.sometimes]
        reached = {each.id: each for each in sorted(every, key=lambda each: each.reached)}
        return [each for id, each in reached.items() if id not in untested]

    def show(self, out: Output) -> None:
        """Print the results, and the counterexample or what was tested."""
        told, violation = self.as_json(), self.last.violation
        out.print(
            f"{plural(told['states'], 'state')} ({told['quiet']:,} quiet), depth {told['depth']}, "
            f"{plural(told['transitions'], 'transition')}, in {self.seconds:.1f} s"
        )
        if told["renamings"] > 1:
            out.print(f"each stands for up to {told['renamings']:,} that differ only in names")
        if violation is not None:
            out.print()
            if self.transcript is not None:
                print_transcript(f"{self.transcript}\n", out)
            after = "" if told["steps"] is None else f"Step {told['steps']} breaks "
            out.print(after + ": ".join(violation), style="bold")
            return
        _show_end(self.stopped, out)
        for heading in ("always", "sometimes", "when_quiet"):
            out.print(f"\n{heading.replace('_', ' ')}", style="bold")
            for each in map(to_builtins, told[heading]):
                verdict = each.get("verdict") or ("reached" if each["reached"] else "never")
                style = "green" if verdict in {"holds", "reached"} else "yellow"
                out.print_wrapped(each["sentence"], f"  {verdict:<7} {each['id']:<22} ", style)
        out.print()
        out.print_wrapped(f"Not tested: {', '.join(told['untested'])}.")


def _show_end(stopped: str | None, out: Output) -> None:
    if stopped is not None:
        out.print(f"NOT exhausted: {stopped}", style="bold red")
    else:
        out.print("exhausted: all states within these bounds were seen", style="green")


def _count(options: argparse.Namespace, out: Output, rule: Rule | None) -> Answer:
    """Count the states of Lamport's specification.

    With a rule, show by another count that nodes without it do something else.
    """
    bounds = specification_bounds(options)
    with ProgressLine(out) as line:
        watch = watch_search(options, line)
        right = found = specification(bounds, watch)
        if rule is not None:
            cluster = replace(bounds.cluster, breaks=rule.id)
            found = specification(replace(bounds, cluster=cluster), watch)
    out.print(
        f"{plural(found.distinct, 'state')} of the specification, depth {found.depth}; "
        f"{plural(found.states, 'state')} of our classes; in {line.seconds:.1f} s"
    )
    stopped = right.stopped or found.stopped
    _show_end(stopped, out)
    answer = asdict(found) | {"exhausted": stopped is None, "seconds": round(line.seconds, 3)}
    if stopped is not None:
        error = f"not exhausted: {stopped}. The count is incomplete"
        return UNKNOWN, answer | {"error": error}
    if rule is None:
        return OK, answer
    answer |= {"violated": None, "steps": None, "scenario": None, "specification": right.distinct}
    if (found.distinct, found.depth) == (right.distinct, right.depth):
        same = f"without {rule.id} there are as many states as in Lamport's specification"
        why = "it has no learners, no heartbeats, and no crashes within these bounds"
        return FAILED, answer | {"error": f"{same} ({why}): {right.distinct:,}"}
    sentence = f"{found.distinct:,} states; Lamport's specification has {right.distinct:,}"
    out.print(f"without {rule.id}: {sentence}")
    return OK, answer | {"violated": EXACT_COUNT, "sentence": sentence}
