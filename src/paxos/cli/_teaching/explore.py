"""`paxos explore`: model-check every order of events within bounds.

The simulator is imported only to play a counterexample. A search that finds none does not load it,
and so its saved evidence stays valid when the engine or the objects change.
"""

import argparse
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from functools import cached_property
from typing import Any, TypeAlias

from msgspec import to_builtins

from paxos.cli._shell.files import write_diagrams, write_text
from paxos.cli._shell.output import (
    FAILED,
    OK,
    UNKNOWN,
    Answer,
    Output,
    name_of_file,
    plural,
    print_transcript,
)
from paxos.cli._shell.progress import ProgressLine, watch_search
from paxos.cli._teaching.explore_bounds import (
    SMALLER,
    Search,
    bounding_log_rule,
    breaking,
    searches_of,
    smaller_search,
    specification_bounds,
    untested,
)
from paxos.cli._teaching.log_diagram import write_log_diagram
from paxos.cli._teaching.rules import rule_named
from paxos.proof.rules.rule import FoundBy, Rule
from paxos.proof.scenario.invariants import INVARIANTS
from paxos.proof.scenario.transcript import lab_command, write
from paxos.proof.verify import Counterexample, Result, SearchPlan, Sometimes, specification
from paxos.proof.verify.counterexample import LogCounterexample
from paxos.proof.verify.explore import LogResult, invariant_of
from paxos.proof.verify.lamport import EXACT_COUNT
from paxos.proof.verify.log_invariants import FRESH_READS, SAFE_REMOVAL
from paxos.proof.verify.verdicts import DECIDES, NO_ERROR, Violation
lazy from paxos.proof.scenario.trace import Broke, TraceEvent
lazy from paxos.proof.sim.player import Player, play
lazy from paxos.proof.verify.log_scenario import scenario_of

AnyResult: TypeAlias = Result | LogResult

AGREEMENT = "agreement"
SEVERE = (AGREEMENT, DECIDES, NO_ERROR.id, EXACT_COUNT, FRESH_READS.id, SAFE_REMOVAL.id)
"""Violations that end the search. After any other violation, the search continues, to look for a
run that chooses two values.
"""

MAX_STATES_PER_SEARCH = 600_000
"""The state limit for each of the standard searches. The library needs at most 126,000, and a
correct class that sends more replies needs several times as many.
"""

MAX_EXTRA_STATES = 100_000
"""How many more states to search for two chosen values after a lesser violation."""


def explore(options: argparse.Namespace, out: Output) -> Answer:
    """Explore a single decision or a log, or count the states of Lamport's specification.

    Succeeds if no invariant breaks or, with `--break`, if one does.
    """
    rule = None if options.breaks is None else rule_named(options.breaks)
    bounding_rule = rule if options.like is None else rule_named(options.like)
    if options.kind is None and bounding_rule and bounding_rule.is_of_a_log and bounding_rule.way:
        options.kind = "log"
    if options.spec or (rule is not None and rule.found_by is FoundBy.EXACT_COUNT):
        return _count(options, out, rule)
    searches = searches_of(options, rule)
    has_default_limit = len(searches) > 1 and options.max_states is None
    if has_default_limit:
        options.max_states = MAX_STATES_PER_SEARCH
    with ProgressLine(out.console) as progress_line:
        only_invariant = _invariant_to_break(options, rule) if rule else None
        watch = watch_search(options, progress_line)
        plan = SearchPlan(only_invariant, symmetry=not options.no_symmetry, watch=watch)
        results = _run_searches(searches, plan, out)
        unfinished: list[str] = []
        if has_default_limit and results[-1].violation is None:
            by_line = dict(zip(searches, results, strict=True))
            results, unfinished = _with_smaller_searches(by_line, plan, out)
    exploration = Exploration(results, progress_line.seconds, rule, unfinished)
    exploration.show(out)
    if exploration.scenario is not None and options.save is not None:
        write_text(options.save, exploration.scenario, out)
        file = name_of_file(options.save)
        out.print(f"replay it: {lab_command(file, options.own, 'replay')}")
        out.print(f"see it in the browser: {lab_command(file, options.own)}")
    if exploration.played is not None:
        write_diagrams(
            options, out, exploration.played.cluster, exploration.happenings, exploration.title
        )
    elif exploration.scenario is not None:
        write_log_diagram(options, out, exploration.scenario, exploration.title)
    code, error = exploration.conclude()
    return code, exploration.as_json() | error


def _invariant_to_break(options: argparse.Namespace, rule: Rule) -> str | None:
    """Return the invariant that the rule's mutant must violate, or None if any will do."""
    if options.kind != "log":
        return invariant_of(rule)
    return rule.way.broken if rule.way and bounding_log_rule(options) else None


def _run_searches(searches: dict[str, Search], plan: SearchPlan, out: Output) -> list[AnyResult]:
    """Search until an invariant breaks, then go on to look for a run that chooses two values.

    Two chosen values are easier to understand than the bug that causes them.
    """
    results: list[AnyResult] = []
    lesser_result: AnyResult | None = None  # a result whose violation is not in `SEVERE`
    extra_states = 0
    for label, search in searches.items():
        result = search(plan)
        if plan.only is None and result.violation and result.violation.invariant not in SEVERE:
            out.print(f"{': '.join(result.violation)}. Does that lead to two chosen values?")
            lesser_result = result
            plan = replace(plan, only=AGREEMENT)
            result = search(plan)
        # If two quorums do not intersect, `left_out` names them, and the search uses only those.
        if isinstance(result, Result) and result.bounds.cluster.disjoint_quorums:
            out.print(f"{result.bounds.left_out}: messages go only to them")
        results.append(result)
        if label:
            out.print(f"{result.progress.states:>11,} states  {label}")
        if lesser_result is not None:
            extra_states += result.progress.states
        if result.violation is not None or extra_states > MAX_EXTRA_STATES:
            break
    if lesser_result is not None and not results[-1].violation:
        results.append(lesser_result)
    return results


def _with_smaller_searches(
    results: dict[str, AnyResult], plan: SearchPlan, out: Output
) -> tuple[list[AnyResult], list[str]]:
    """Replace the searches that were too large with their substitutes, and name the former."""
    kept: list[AnyResult] = []
    unfinished: list[str] = []
    substitutes: dict[str, Search] = {}
    for line, result in results.items():
        is_too_large = result.stopped and result.progress.states >= MAX_STATES_PER_SEARCH
        if is_too_large and line in SMALLER and isinstance(result, Result):
            out.print(f"too large to finish, so repeated with one acceptor fewer: {line}")
            unfinished.append(line)
            substitutes[SMALLER[line]] = smaller_search(line, result.bounds.cluster.breaks)
        else:
            kept.append(result)
    return [*kept, *_run_searches(substitutes, plan, out)], unfinished


@dataclass(frozen=True)
class Exploration:
    """The results of one or more searches. Only the last can have a counterexample."""

    results: Sequence[AnyResult]
    seconds: float
    rule: Rule | None = None
    """The rule that the nodes ignored."""

    unfinished: Sequence[str] = ()
    """The options of the searches that smaller ones have replaced in `results`."""

    @property
    def last(self) -> AnyResult:
        """The result that may have a counterexample."""
        return self.results[-1]

    @property
    def stopped(self) -> str | None:
        """Why a search stopped before visiting all states, or None."""
        for result in self.results:
            if result.stopped is not None:
                return result.stopped
        return None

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
        """The counterexample as the simulator plays it. None for a log."""
        example = self.last.counterexample
        if not isinstance(example, Counterexample):
            return None
        return play(write(example.opening, example.commands, self._comment(example.violation)))

    @cached_property
    def scenario(self) -> str | None:
        """The counterexample as a file for `paxos replay`."""
        result = self.last
        if isinstance(result, LogResult) and result.counterexample is not None:
            example = result.counterexample
            return scenario_of(result.bounds, example, self._comment(example.violation))
        return None if self.played is None else self.played.text

    def _comment(self, violation: Violation) -> str:
        comment = f"{self.title}.\n{violation.sentence}."
        if self.rule is not None:
            comment += f"\nThe rule: {self.rule.rule} ({self.rule.source})"
        return comment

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
        violation = self.last.violation
        played = self.played
        if violation is None or played is None:
            return []
        already_broken = {broken.invariant for broken in played.broken}
        if played.has_failed or violation.invariant in already_broken:
            return played.happenings
        return [*played.happenings, Broke(*violation)]

    def conclude(self) -> tuple[int, dict[str, str]]:
        """Return the exit code, and the error if there is one.

        Without `--break`, success means that no invariant broke; with it, that one did.
        """
        violation = self.last.violation
        rule = self.rule
        if violation is not None:
            if rule is not None:
                return OK, {}
            return FAILED, {"error": f"{violation.invariant} is broken: {violation.sentence}"}
        if self.stopped is not None:
            return UNKNOWN, {"error": f"not exhausted: {self.stopped}. This proves nothing"}
        if rule is not None:
            return FAILED, {"error": f"without {rule.id} nothing goes wrong within these bounds"}
        return OK, {}

    def as_json(self) -> dict[str, Any]:
        """Convert the results for `--json`. `scenario` can be saved for `paxos replay`."""
        example = self.last.counterexample
        invariant, sentence = self.last.violation or (None, None)
        total = self._total_progress()
        return total | {
            "exhausted": self.stopped is None and invariant is None,
            "stopped": self.stopped,
            "renamings": max(result.renamings for result in self.results),
            "local_states": sum(result.local_states for result in self.results),
            "messages": sum(result.messages for result in self.results),
            "steps_computed": sum(result.steps for result in self.results),
            "seconds": round(self.seconds, 3),
            "rate": round(total["states"] / max(self.seconds, 0.001)),
            "always": self._always(when_quiet=False),
            "sometimes": self._sometimes,
            "when_quiet": self._always(when_quiet=True),
            "violated": invariant,
            "sentence": sentence,
            "steps": None if example is None else example.steps,
            "scenario": self.scenario,
            "transcript": self.transcript,
            "untested": [
                *(f"the rest of `{line}`" for line in self.unfinished),
                *untested([result.bounds for result in self.results]),
            ],
        }

    def _total_progress(self) -> dict[str, Any]:
        """Add up the counts of all searches. For the depth and the memory, take the maximum."""
        progresses = [asdict(result.progress) for result in self.results]
        total: dict[str, Any] = {}
        for name in progresses[0]:
            counts = [progress[name] for progress in progresses]
            total[name] = max(counts) if name in {"depth", "bytes"} else sum(counts)
        return total

    def _always(self, *, when_quiet: bool) -> list[dict[str, Any]]:
        """Return a verdict for each invariant of all states, or of quiescent states only."""
        is_exhausted = self.stopped is None and self.last.violation is None
        unbroken = "holds" if is_exhausted else "so far"
        checks = {check.id: check for result in self.results for check in result.always}
        tested = {check.id for result in self.results for check in result.always if check.tested}
        rows: list[dict[str, Any]] = []
        for check in checks.values():
            is_about_quiet_states = check.id == DECIDES
            if is_about_quiet_states == when_quiet:
                verdict = unbroken if check.holds else "broken"
                if is_exhausted and check.id not in tested:
                    verdict = "untried"
                rows.append(asdict(check) | {"tested": check.id in tested, "verdict": verdict})
        return rows

    @property
    def _sometimes(self) -> list[Sometimes]:
        """The situations that the searches tried to reach, for the invariants that they checked."""
        tested: set[str] = set()
        situations: list[Sometimes] = []
        for result in self.results:
            tested.update(check.id for check in result.always)
            situations.extend(result.sometimes)
        untested_ids = {invariant.id for invariant in INVARIANTS} - tested
        # A situation counts as reached if any search reached it, so those come last.
        situations.sort(key=lambda situation: situation.reached)
        by_id = {situation.id: situation for situation in situations}
        return [situation for situation in by_id.values() if situation.id not in untested_ids]

    def show(self, out: Output) -> None:
        """Print the results, and the counterexample or what was tested."""
        summary = self.as_json()
        violation = self.last.violation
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
            prefix = "" if summary["steps"] is None else f"Step {summary['steps']} breaks "
            out.print(prefix + ": ".join(violation), style="bold")
            return
        _show_end(self.stopped, out)
        for heading in ("always", "sometimes", "when_quiet"):
            out.print(f"\n{heading.replace('_', ' ')}", style="bold")
            for row in map(to_builtins, summary[heading]):
                if heading == "sometimes":
                    verdict = "reached" if row["reached"] else "never"
                else:
                    verdict = row["verdict"]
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
    with ProgressLine(out.console) as progress_line:
        watch = watch_search(options, progress_line)
        reference = specification(bounds, watch)
        # `distinct` counts states of the specification, and `states` those of our classes.
        counted = reference
        if rule is not None:
            counted = specification(breaking(rule.id, bounds), watch)
    out.print(
        f"{plural(counted.distinct, 'state')} of the specification, depth {counted.depth}; "
        f"{plural(counted.states, 'state')} of our classes; in {progress_line.seconds:.1f} s"
    )
    stopped = reference.stopped or counted.stopped
    _show_end(stopped, out)
    answer = asdict(counted) | {
        "exhausted": stopped is None,
        "seconds": round(progress_line.seconds, 3),
    }
    if stopped is not None:
        return UNKNOWN, answer | {"error": f"not exhausted: {stopped}. The count is incomplete"}
    if rule is None:
        return OK, answer
    answer |= {
        "violated": None,
        "steps": None,
        "scenario": None,
        "specification": reference.distinct,
    }
    if (counted.distinct, counted.depth) == (reference.distinct, reference.depth):
        same = f"without {rule.id} there are as many states as in Lamport's specification"
        why = "it has no learners, no heartbeats, and no crashes within these bounds"
        return FAILED, answer | {"error": f"{same} ({why}): {reference.distinct:,}"}
    sentence = f"{counted.distinct:,} states; Lamport's specification has {reference.distinct:,}"
    out.print(f"without {rule.id}: {sentence}")
    return OK, answer | {"violated": EXACT_COUNT, "sentence": sentence}
