"""`paxos sim`: simulate one seed, or thousands, and report the failures."""

import argparse
import logging
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

from msgspec.structs import asdict
from rich.text import Text

from paxos.cli._shell import output
from paxos.cli._shell.files import write_text
from paxos.cli._shell.output import FAILED, OK, UNKNOWN, Answer, Output, plural
from paxos.cli._shell.progress import ProgressLine
from paxos.cli._teaching.rules import rule_named
from paxos.errors import MisuseError
from paxos.proof.histories.history import encode_history
from paxos.proof.scenario.transcript import SUFFIX, lab_command
from paxos.proof.sim import campaign
from paxos.proof.sim.campaign import Failure, Summary, dask_workers, local_workers, run_campaign
from paxos.proof.sim.failure_report import Finding, find, replay_line
from paxos.proof.sim.faults import known_faults
from paxos.proof.sim.log.plan import LogSimOptions
from paxos.proof.sim.outcome import simulate as run_seed
from paxos.proof.sim.plan import SimOptions

MAX_SAVED = 10
"""The maximum number of failures to shrink and save. More would take minutes, and add little."""

MAX_SHOWN = 20
"""The maximum number of failures to print."""


def simulate(options: argparse.Namespace, out: Output) -> Answer:
    """Run one seed or many.

    Succeeds if no run breaks an invariant or, with `--break`, if one does.
    """
    if options.faults == "help":
        faults = {fault.label: fault.what for fault in known_faults(options.kind)}
        out.print_table(faults.items())
        return OK, {"faults": faults}
    min_nodes, max_nodes = options.nodes
    broken_rule_id = options.breaks and rule_named(options.breaks).id
    config = campaign.make_options(
        min_nodes,
        max_nodes,
        options.faults,
        options.kind,
        broken_rule_id,
        options.own,
        options.plan,
    )
    if options.parts is not None:
        if not isinstance(config, LogSimOptions) or options.seed is None:
            raise MisuseError("--parts needs one seed of a log: add --kind log --seed N")
        config = replace(config, parts=options.parts)
    if options.seed is None:
        return _run_many(options, config, out)
    return _run_one(options, config, out)


# One seed.


def _run_one(options: argparse.Namespace, config: SimOptions, out: Output) -> Answer:
    started = time.perf_counter()
    outcome = run_seed(options.seed, config)
    seconds = time.perf_counter() - started
    faults = [fault.label for fault in outcome.plan.faults]
    nodes = outcome.plan.cluster.node_ids
    if outcome.slots is None:  # a single decision, not a log
        kind = outcome.plan.cluster.kind.value
        size = plural(len(outcome.commands), "command")
    else:
        ok_events = [event for event in outcome.events if event.type == "ok"]
        kind = "log"
        size = f"{plural(outcome.slots, 'slot')}, {plural(len(ok_events), 'answer')}"
    answer: dict[str, Any] = {
        "runs": 1,
        "effects": outcome.effects,
        "seconds": round(seconds, 3),
        "kind": kind,
        "nodes": list(nodes),
        "faults": faults,
        "happened": {fault.label: outcome.happened[fault] for fault in outcome.happened},
        "reached": sorted(outcome.reached),
        "situations": sorted(outcome.situations),
        "failures": [],
    }
    cost = f"{outcome.effects:,} effects in {seconds:.2f} s"
    out.print(f"seed {options.seed}: {kind} {' '.join(nodes)}, {size}, {cost}")
    out.print(f"faults: {' '.join(faults) or 'none'}")
    if outcome.slots is not None:
        history = b"".join(encode_history(outcome.events)).decode()  # for `paxos check`
        _save(options.save, f"history-{options.seed}.jsonl", history, out)
    if outcome.broken is None:
        out.print("nothing is broken", style="green")
        if config.rule is None:
            return OK, answer
        return FAILED, answer | {"error": f"this seed does not fail without the rule {config.rule}"}
    # Run the seed again, to turn the failure into a scenario.
    finding = find(options.seed, config)
    out.print(finding.text)
    answer["failures"] = [_report(finding.failure, finding, config, options, out)]
    if config.rule is not None:
        return OK, answer
    return FAILED, answer | {"error": f"{outcome.broken.invariant} is broken"}


def _save(directory: Path | None, name: str, text: str, out: Output) -> Path | None:
    """Write a file to the directory given with `--save`, if any, and return its path."""
    if directory is None:
        return None
    output.create_directory(directory, exist_ok=True)
    path = directory / name
    write_text(path, text, out)
    return path


# Many seeds.


def _run_many(options: argparse.Namespace, config: SimOptions, out: Output) -> Answer:
    seeds = range(options.first_seed, options.first_seed + options.seeds)
    if options.dask is not None and options.workers is not None:
        raise MisuseError("a Dask cluster has its own workers: omit --workers")
    workers = local_workers(options.workers) if options.dask is None else dask_workers(options.dask)
    logging.getLogger("distributed.client").disabled = True  # we report its errors in one line

    def show(summary: Summary) -> None:
        """Update the progress `line`, which the `with` statement below opens."""
        rate = summary.effects / max(line.seconds, 0.001)
        runs = f"{summary.runs:,} of {len(seeds):,} runs"
        failures = plural(len(summary.failures), "failure")
        line.update(lambda: f"{runs}, {rate:,.0f} effects per second, {failures}")

    with workers as (executor, worker_count), ProgressLine(out.console) as line:
        summary = run_campaign(
            config,
            seeds,
            executor,
            parallel=worker_count,
            until_failure=options.until_failure,
            progress=show,
        )
    seconds = line.seconds
    _show_summary(summary, seconds, worker_count, out)
    findings = _shrink_some(summary, options)
    failures: list[dict[str, Any]] = []
    for index, failure in enumerate(summary.failures):
        finding = findings.get(failure.seed)
        is_shown = index < MAX_SHOWN
        failures.append(_report(failure, finding, config, options, out, is_shown=is_shown))
    return _answer(summary, seconds, worker_count, failures)


def _shrink_some(summary: Summary, options: argparse.Namespace) -> dict[int, Finding]:
    """Shrink one failure per invariant, then others, up to a limit. Returns them by seed."""
    if options.save is not None:
        limit = MAX_SAVED
    elif options.json and (options.until_failure or options.breaks is not None):
        limit = 1
    else:
        limit = 0  # shrinking can take minutes, and the text output shows no scenario
    first_by_invariant = {failure.invariant: failure for failure in reversed(summary.failures)}
    by_priority = [*first_by_invariant.values(), *summary.failures]
    distinct_seeds = dict.fromkeys(failure.seed for failure in by_priority)
    seeds = list(distinct_seeds)[:limit]
    return {seed: find(seed, summary.options) for seed in seeds}


def _report(
    failure: Failure,
    finding: Finding | None,
    config: SimOptions,
    options: argparse.Namespace,
    out: Output,
    *,
    is_shown: bool = True,
) -> dict[str, Any]:
    """Print a failure, save its scenario if requested, and return its JSON form."""
    replay_command = replay_line(failure.seed, config)
    path = None
    if finding is not None:
        path = _save(options.save, f"{failure.invariant}-{failure.seed}{SUFFIX}", finding.text, out)
    if is_shown:
        out.print(Text(f"\nseed {failure.seed}: {failure.invariant} is broken", "bold red"))
        out.print(f"  {failure.sentence}")
        out.print(f"  run it again:    {replay_command}")
        if path is not None:
            out.print(f"  a shorter run:   {lab_command(path, options.own, 'replay')}")
            out.print(f"  in the browser:  {lab_command(path, options.own)}")
    return asdict(failure) | {
        "replay": replay_command,
        "steps": None if finding is None else finding.steps,
        "scenario": None if finding is None else finding.text,
        "path": None if path is None else str(path),
    }


def _show_summary(summary: Summary, seconds: float, parallel: int, out: Output) -> None:
    """Print a campaign's speed, how often each situation occurred, and the verdict."""
    rate = summary.effects / max(seconds, 0.001)
    out.print(
        f"{plural(summary.runs, 'run')}, {summary.effects:,} effects in {seconds:.1f} s: "
        f"{rate:,.0f} per second with {plural(parallel, 'worker')}; at most {summary.busiest:,} in "
        "one run"
    )
    for name, windows in sorted(summary.slowest.items()):
        runs = plural(summary.goals[name], "run")
        out.print(f"slowest {name} after the last fault: {windows:.2f} liveness windows ({runs})")
    out.print("\nNumber of runs in which this happened:")
    counts: dict[str, int] = {}
    for claim in summary.options.claims:
        counts[f"{claim.id}: {claim.sometimes}"] = summary.reached[claim.id]
    for name, description in summary.options.situations.items():
        counts[f"{name}: {description}"] = summary.situations[name]
    for fault in summary.options.faults:
        counts[f"{fault.label}: {fault.what}"] = summary.happened[fault.label]
    for situation, count in counts.items():
        style = "" if count else "bold red"
        out.print_wrapped(situation, f"  {count or 'never':>9}  ", style)
    if summary.failures:
        out.print(f"\n{_broken(summary)}", style="bold red")
    elif not summary.interrupted:
        out.print("\nnothing is broken", style="green")


def _broken(summary: Summary) -> str:
    return f"{plural(len(summary.failures), 'run')} broke an invariant"


def _answer(
    summary: Summary, seconds: float, parallel: int, failures: list[dict[str, Any]]
) -> Answer:
    """Return the exit code and JSON of a campaign. With `--break`, a failure is the goal."""
    config = summary.options
    runs = plural(summary.runs, "run")
    answer: dict[str, Any] = {
        "runs": summary.runs,
        "effects": summary.effects,
        "seconds": round(seconds, 3),
        "rate": round(summary.effects / max(seconds, 0.001)),
        "workers": parallel,
        "busiest": summary.busiest,
        "windows": {name: round(worst, 3) for name, worst in sorted(summary.slowest.items())},
        "goals": dict(sorted(summary.goals.items())),
        "reached": {name: summary.reached[name] for name in sorted(summary.reached)},
        "never_reached": summary.never_reached,
        "situations": {name: summary.situations[name] for name in config.situations},
        "happened": {fault.label: summary.happened[fault.label] for fault in config.faults},
        "never_happened": summary.never_happened,
        "interrupted": summary.interrupted,
        "failures": failures,
    }
    if summary.failures and config.rule is None:
        return FAILED, answer | {"error": _broken(summary)}
    if summary.lost is not None:
        return FAILED, answer | {"error": f"{summary.lost}. {runs} had finished"}
    if config.rule is not None and not summary.failures and not summary.interrupted:
        return FAILED, answer | {"error": f"no run failed without the rule {config.rule}"}
    if summary.interrupted:
        return UNKNOWN, answer | {"error": f"interrupted after {runs}"}
    return OK, answer
