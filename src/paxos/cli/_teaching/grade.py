"""`paxos grade`: grade a consensus algorithm that was written on the workbench."""

import argparse
from importlib.resources import files
from textwrap import shorten

from paxos.cli._shell.output import FAILED, OK, Answer, Output
from paxos.errors import MisuseError
from paxos.lab._workbench.clicks import link_to
from paxos.proof._shell import shell_command
from paxos.workbench._grader import FailedRun, StageResult, grade
from paxos.workbench._plan import Stage
from paxos.workbench._recording import Frame, Recording
from paxos.workbench._submission import Submission, load, split_name


def grade_command(options: argparse.Namespace, out: Output) -> Answer:
    """Print the result of each stage, and the failure if there is one."""
    if options.new:
        return _write_skeleton(options.own, out)
    file, _ = split_name(options.own)
    if not file.exists():
        raise MisuseError(f"there is no file {file}: add --new to write a skeleton")
    submission = load(options.own)
    results = grade(
        submission, is_log=options.log, first_seed=options.first_seed, effort=options.effort
    )
    stages: list[dict[str, object]] = []
    counterexample = None
    for stage in Stage:
        result = next(results, None)
        stages.append(_report_stage(stage, result, out))
        if result is not None:
            counterexample = result.counterexample
    passed = sum(stage["status"] == "passed" for stage in stages)
    out.print(f"\n{passed} of {len(stages)} stages passed.")
    report = {"passed": passed, "total": len(stages), "stages": stages}
    if counterexample is None:
        out.print("That is evidence, not proof. To search longer, raise --effort.")
        return OK, {**report, "failure": None}
    return FAILED, {**report, "failure": _report_failure(submission, counterexample, options, out)}


def _report_stage(stage: Stage, result: StageResult | None, out: Output) -> dict[str, object]:
    if result is None:
        out.print(f"{stage.title:12}skipped", style="dim")
        return {"name": stage.title, "status": "skipped", "runs": 0}
    if result.counterexample is None:
        out.print(f"{stage.title:12}passed {result.runs:,} runs", style="green")
        return {"name": stage.title, "status": "passed", "runs": result.runs}
    out.print(f"{stage.title:12}failed: {result.counterexample.failure.problem}", style="red")
    return {"name": stage.title, "status": "failed", "runs": result.runs}


def _report_failure(
    submission: Submission, counterexample: FailedRun, options: argparse.Namespace, out: Output
) -> dict[str, object]:
    failure, run = counterexample
    report = {"problem": failure.problem.value, "message": failure.sentence}
    if run is None:
        out.print(f"\n{failure.sentence}", style="bold")
        return {**report, "steps": [], "healing": [], "link": None}
    recording = Recording(submission, run)
    frames = recording.frames[1 : len(run.steps) + 1]
    if frames:
        out.print(f"\nThe shortest failure found, with {run.size} nodes:")
    _print_output(recording.frames[0], out)
    _print_steps(recording, range(1, len(frames) + 1), out)
    healing = range(len(frames) + 1, recording.last)
    if run.heals:
        out.print("      From here on, there are no faults. Idle ticks and repeats are left out.")
        _print_steps(recording, healing, out)
        _print_final_state(recording, out)
    out.print(f"\n{failure.sentence}", style="bold")
    command = ["paxos", "lab", "--with", options.own]
    if options.first_seed != 0 or options.effort != 1:  # the lab would not find this run itself
        command.append(link_to(run))
    elif options.log:
        command.append("--log")
    out.print(f"Step through it: {shell_command(command)}")
    return {
        **report,
        "steps": [frame.caption for frame in frames],
        "healing": [recording.frames[number].caption for number in healing],
        "link": link_to(run),
    }


def _print_steps(recording: Recording, numbers: range, out: Output) -> None:
    for number in numbers:
        frame = recording.frames[number]
        out.print(f"{number:4}. {frame.caption}")
        if frame.step is not None and frame.step.verb == "drop all":
            _print_in_flight(recording, number - 1, out)
        _print_output(frame, out)


def _print_output(frame: Frame, out: Output) -> None:
    for line in frame.printed.splitlines():
        out.print(f"        | {line}", style="dim")


def _print_in_flight(recording: Recording, at: int, out: Output) -> None:
    recipients: dict[str, list[str]] = {}
    for id in recording.frames[at].in_flight:
        recipients.setdefault(f"{recording.text_of(id)} from {id.sender}", []).append(id.recipient)
    for message, names in recipients.items():
        out.print(f"        {message} to {', '.join(dict.fromkeys(names))}", style="dim")


def _print_final_state(recording: Recording, out: Output) -> None:
    out.print("\nThe final state:")
    for name, view in recording.frames[-1].nodes.items():
        node = name if view.is_running else f"{name} (down)"
        decided = [f"{value!r} in slot {slot}" for slot, value in sorted(view.decided.items())]
        out.print("  " + _shortened(f"{node} has decided {', '.join(decided) or 'nothing'}."))
        disk = {f"disk.{variable}": text for variable, text in view.disk.items()}
        for variable, text in (disk | view.memory).items():
            out.print("    " + _shortened(f"{variable} = {text}"))


def _shortened(line: str) -> str:
    return shorten(line, width=96, placeholder=" ...")


def _write_skeleton(named: str, out: Output) -> Answer:
    file, class_name = split_name(named)
    skeleton = (files("paxos.workbench") / "skeleton.txt").read_text(encoding="utf-8")
    try:
        with file.open("x", encoding="utf-8") as stream:
            stream.write(skeleton.replace("Mine", class_name or "Mine"))
    except FileExistsError as error:
        raise MisuseError(f"{file} already exists: to grade it, leave out --new") from error
    except OSError as error:
        raise MisuseError(f"cannot write {file}: {error.strerror}") from error
    out.print(f"Wrote {file}. Grade it: paxos grade {shell_command([named])}")
    return OK, {"file": str(file)}
