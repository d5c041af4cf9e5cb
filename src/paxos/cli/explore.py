"""`paxos explore`: model-check every order of events within bounds."""

import argparse
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from functools import cached_property
from typing import Any, TypeAlias

from msgspec import to_builtins

from paxos.cli.explore_bounds import Search, breaking, searches_of, specification_bounds, untested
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
from paxos.proof.scenario.invariants import INVARIANTS
from paxos.proof.scenario.trace import Broke, TraceEvent
from paxos.proof.scenario.transcript import lab_command, write
from paxos.proof.sim.player import Player, play
from paxos.proof.verify import Counterexample, Plan, Result, Sometimes, specification
from paxos.proof.verify.counterexample import LogCounterexample
from paxos.proof.verify.explore import LogResult, invariant_of
from paxos.proof.verify.lamport import EXACT_COUNT
from paxos.proof.verify.verdicts import DECIDES, NO_ERROR

AnyResult: TypeAlias = Result | LogResult

AGREEMENT = "agreement"
SEVERE = (AGREEMENT, DECIDES, NO_ERROR.id, EXACT_COUNT)
"""Violations that end the search. After any other violation, the search continues, to look for a
run that chooses two values.
"""

MAX_STATES_PER_SEARCH = 200_000
"""The state limit for each of the standard searches. The library needs at most 126,000."""

MAX_EXTRA_STATES = 100_000
"""How many more states to search for two chosen values after a lesser violation."""


def explore(options: argparse.Namespace, out: Output) -> Answer:
    """Explore a single decision or a log, or count the states of Lamport's specification.

    Succeeds if no invariant breaks or, with `--break`, if one does.
    """
    rule = None if options.breaks is None else rule_named(options.breaks)
    if options.spec or (rule is not None and rule.found_by is FoundBy.EXACT_COUNT):
        return _count(options, out, rule)
    searches = searches_of(options, rule)
    if len(searches) > 1 and options.max_states is None:
        options.max_states = MAX_STATES_PER_SEARCH
    with ProgressLine(out) as line:
        only, watch = invariant_of(rule) if rule else None, watch_search(options, line)
        plan = Plan(only, symmetry=not options.no_symmetry, watch=watch)
        results = _run_searches(searches, plan, out)
    found = Exploration(results, line.seconds, rule)
    found.show(out)
    if found.played is not None:
        if options.save is not None:
            write_text(options.save, found.played.text, out)
            command = lab_command(name_of_file(options.save), options.own)
            out.print(f"see it in the browser: {command}")
        write_diagrams(options, out, found.played.cluster, found.happenings, found.title)
    code, error = found.conclude()
    return code, found.as_json() | error


def _run_searches(searches: dict[str, Search], plan: Plan, out: Output) -> list[AnyResult]:
    """Search until an invariant breaks, then go on to look for a run that chooses two values.

    Two chosen values are easier to understand than the bug that causes them.
    """
    results, first, extra_states = list[AnyResult](), list[AnyResult](), 0
    for label, search in searches.items():
        result = search(plan)
        if plan.only is None and result.violation and result.violation.invariant not in SEVERE:
            out.print(f"{': '.join(result.violation)}. Does that lead to two chosen values?")
            first, plan = [result], replace(plan, only=AGREEMENT)
            result = search(plan)
        if isinstance(result, Result) and result.bounds.cluster.disjoint_quorums:
            out.print(f"{result.bounds.left_out}: messages go only to them")
        results.append(result)
        if label:
            out.print(f"{result.progress.states:>11,} states  {label}")
        extra_states += result.progress.states if first else 0
        if result.violation is not None or extra_states > MAX_EXTRA_STATES:
            break
    return results if results[-1].violation else results + first


@dataclass(frozen=True)
class Exploration:
    """The results of one or more searches. Only the last can have a counterexample."""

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
        """Why a search stopped before visiting all states, or None."""
        return next((r.stopped for r in self.results if r.stopped is not None), None)

    @property
    def title(self) -> str:
        """One line about the counterexample. Empty if there is none."""
        example = self.last.counterexample
        if example is None:
            return ""
        without = "" if self.rule is None else f"Without {self.rule.id}: "
        return f"{without}{example.violation.invariant} breaks in {plural(example.steps, 'step')}"

    @cached_property
    def played(self) -> Player | None:
        """The counterexample as a scenario with its output. None for a log, which has none."""
        example = self.last.counterexample
        if not isinstance(example, Counterexample):
            return None
        comment = f"{self.title}.\n{example.violation.sentence}."
        if self.rule is not None:
            comment += f"\nThe rule: {self.rule.rule} ({self.rule.source})"
        return play(write(example.opening, example.commands, comment))

    @property
    def transcript(self) -> str | None:
        """The counterexample as text."""
        example = self.last.counterexample
        if isinstance(example, LogCounterexample):
            return example.text
        return None if self.played is None else self.played.text

    @property
    def happenings(self) -> list[TraceEvent]:
        """The events of the counterexample. The last one is the broken invariant."""
        violation, played = self.last.violation, self.played
        if violation is None or played is None:
            return []
        is_shown = played.has_failed or violation.invariant in {b.invariant for b in played.broken}
        return played.happenings if is_shown else [*played.happenings, Broke(*violation)]

    def conclude(self) -> tuple[int, dict[str, str]]:
        """Return the exit code, and the error if there is one.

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
        """Convert the results for `--json`. `scenario` can be saved for `paxos replay`."""
        example, steps = self.last.counterexample, [asdict(r.progress) for r in self.results]
        invariant, sentence = self.last.violation or (None, None)
        total = {
            name: (max if name in {"depth", "bytes"} else sum)(counts[name] for counts in steps)
            for name in steps[0]
        }
        return total | {
            "exhausted": self.stopped is None and invariant is None,
            "stopped": self.stopped,
            "renamings": max(r.renamings for r in self.results),
            "local_states": sum(r.local_states for r in self.results),
            "messages": sum(r.messages for r in self.results),
            "steps_computed": sum(r.steps for r in self.results),
            "seconds": round(self.seconds, 3),
            "rate": round(total["states"] / max(self.seconds, 0.001)),
            "always": self._always(when_quiet=False),
            "sometimes": self._sometimes,
            "when_quiet": self._always(when_quiet=True),
            "violated": invariant,
            "sentence": sentence,
            "steps": None if example is None else example.steps,
            "scenario": None if self.played is None else self.played.text,
            "transcript": self.transcript,
            "untested": untested([r.bounds for r in self.results]),
        }

    def _always(self, *, when_quiet: bool) -> list[dict[str, Any]]:
        """Return a verdict for each invariant of all states, or of quiescent states only."""
        holds = "holds" if self.stopped is None and self.last.violation is None else "so far"
        checks = {check.id: check for result in self.results for check in result.always}
        wanted = [check for id, check in checks.items() if (id == DECIDES) is when_quiet]
        return [asdict(check) | {"verdict": holds if check.holds else "broken"} for check in wanted]

    @property
    def _sometimes(self) -> list[Sometimes]:
        """The situations that the searches tried to reach, for the invariants that they checked."""
        tested = {check.id for result in self.results for check in result.always}
        untested = {invariant.id for invariant in INVARIANTS} - tested
        situations = [s for result in self.results for s in result.sometimes]
        reached = {s.id: s for s in sorted(situations, key=lambda s: s.reached)}
        return [s for id, s in reached.items() if id not in untested]

    def show(self, out: Output) -> None:
        """Print the results, and the counterexample or what was tested."""
        summary, violation = self.as_json(), self.last.violation
        out.print(
            f"{plural(summary['states'], 'state')} ({summary['quiet']:,} quiet), "
            f"depth {summary['depth']}, "
            f"{plural(summary['transitions'], 'transition')}, in {self.seconds:.1f} s"
        )
        if summary["renamings"] > 1:
            out.print(f"each represents up to {summary['renamings']:,} symmetric states")
        if violation is not None:
            out.print()
            if self.transcript is not None:
                print_transcript(f"{self.transcript}\n", out)
            after = "" if summary["steps"] is None else f"Step {summary['steps']} breaks "
            out.print(after + ": ".join(violation), style="bold")
            return
        _show_end(self.stopped, out)
        for heading in ("always", "sometimes", "when_quiet"):
            out.print(f"\n{heading.replace('_', ' ')}", style="bold")
            for row in map(to_builtins, summary[heading]):
                verdict = row.get("verdict") or ("reached" if row["reached"] else "never")
                style = "green" if verdict in {"holds", "reached"} else "yellow"
                out.print_wrapped(row["sentence"], f"  {verdict:<7} {row['id']:<22} ", style)
        out.print()
        out.print_wrapped(f"Not tested: {', '.join(summary['untested'])}.")


def _show_end(stopped: str | None, out: Output) -> None:
    if stopped is not None:
        out.print(f"NOT exhausted: {stopped}", style="bold red")
    else:
        out.print("exhausted: all states within these bounds were seen", style="green")


def _count(options: argparse.Namespace, out: Output, rule: Rule | None) -> Answer:
    """Count the states of Lamport's specification.

    With a rule, count again without it: a different count shows that the behavior differs.
    """
    bounds = specification_bounds(options)
    with ProgressLine(out) as line:
        watch = watch_search(options, line)
        right = found = specification(bounds, watch)
        if rule is not None:
            found = specification(breaking(rule.id, bounds), watch)
    out.print(
        f"{plural(found.distinct, 'state')} of the specification, depth {found.depth}; "
        f"{plural(found.states, 'state')} of our classes; in {line.seconds:.1f} s"
    )
    stopped = right.stopped or found.stopped
    _show_end(stopped, out)
    answer = asdict(found) | {"exhausted": stopped is None, "seconds": round(line.seconds, 3)}
    if stopped is not None:
        return UNKNOWN, answer | {"error": f"not exhausted: {stopped}. The count is incomplete"}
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
