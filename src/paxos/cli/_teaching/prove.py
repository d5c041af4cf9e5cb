"""`paxos prove`: prove by induction that the roles never choose two values."""

import argparse
import re
import time
from dataclasses import asdict
from string import ascii_uppercase
from typing import Any

from paxos.cli._shell.argument_types import positive_duration, whole_number
from paxos.cli._shell.output import FAILED, OK, UNKNOWN, Answer, Output, plural
from paxos.cli._teaching.rules import rule_named
from paxos.errors import MisuseError
from paxos.proof.induction.counterexample import Example
from paxos.proof.induction.invariant import LEMMAS, THEOREMS
from paxos.proof.induction.prover import TIMEOUT, Attempt, Cause, Failure, Settings, prove
from paxos.proof.rules.breakage import UNBROKEN, Breakage
from paxos.proof.rules.mutants import MUTANTS
from paxos.proof.rules.own_code import OF_A_DECISION, adopt
from paxos.proof.rules.rule import Rule
from paxos.quorum import Quorums

DEFAULT_NODES = 3

MAX_NODES = 5
"""Each further member multiplies the paths of `Proposer.receive_nack` by more than four."""


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Add the options of `paxos prove`."""
    size = command.add_mutually_exclusive_group()
    size.add_argument(
        "--nodes",
        type=whole_number(1),
        metavar="N",
        help=f"number of members, at most {MAX_NODES} (default: {DEFAULT_NODES})",
    )
    size.add_argument(
        "--weights",
        type=_weights,
        metavar="LIST",
        help="the weight of each member's vote, such as 2,1,1,1",
    )
    command.add_argument(
        "--phase1",
        type=whole_number(1),
        metavar="N",
        help="promises, or their weight, that form a quorum (default: a majority)",
    )
    command.add_argument(
        "--phase2",
        type=whole_number(1),
        metavar="N",
        help="votes, or their weight, that form a quorum (default: a majority)",
    )

    code = command.add_mutually_exclusive_group()
    code.add_argument(
        "--break",
        metavar="RULE",
        dest="breaks",
        help="all nodes ignore this rule; succeed if that breaks a lemma",
    )
    code.add_argument(
        "--with",
        metavar="FILE.py:CLASS",
        dest="own",
        help="use your own class instead of the built-in one, such as my.py:MyAcceptor",
    )

    command.add_argument(
        "--timeout",
        type=positive_duration,
        metavar="S",
        default=TIMEOUT,
        help=f"the solver's time limit for each question (default: {TIMEOUT:g})",
    )
    command.add_argument(
        "--lemmas", action="store_true", help="list the theorems and lemmas, and prove nothing"
    )


def _weights(argument: str) -> list[int]:
    if re.fullmatch(r"[1-9][0-9]{0,8}(,[1-9][0-9]{0,8})*", argument) is None:
        raise argparse.ArgumentTypeError(f"{argument!r} is not a list of weights: write 2,1,1,1")
    return [int(weight) for weight in argument.split(",")]


def run_proof(options: argparse.Namespace, out: Output) -> Answer:
    """Prove one cluster. Succeeds if the proof does or, with `--break`, if a claim is violated."""
    if options.lemmas:
        return _list_claims(out)
    rule = None if options.breaks is None else rule_named(options.breaks)
    quorums = _quorums(options, rule)
    breakage = _breakage(options, rule)

    def show_step(name: str, paths: int) -> None:
        out.print(f"  {name:<26} {plural(paths, 'path'):>13}")

    replacements = [replacement.__name__ for replacement in breakage.classes]
    out.print(_describe_quorums(quorums))
    if replacements:
        out.print(f"with {', '.join(replacements)}; all other classes are the library's")
    started = time.monotonic()
    attempt = prove(quorums, breakage, Settings(options.timeout, on_step=show_step))
    seconds = time.monotonic() - started

    out.print()
    if attempt.failure is None:
        _show_proof(attempt, seconds, out)
    else:
        _show_failure(attempt.failure, options, out)
    code, error = _conclude(attempt.failure, rule)
    answer = {
        "proved": attempt.failure is None,
        "classes": replacements,
        "weights": dict(quorums.weights),
        "phase1": quorums.phase1,
        "phase2": quorums.phase2,
        "paths": attempt.paths,
        "seconds": round(seconds, 3),
        "failure": None if attempt.failure is None else _failure_as_json(attempt.failure),
    }
    return code, answer | error


def _quorums(options: argparse.Namespace, rule: Rule | None) -> Quorums:
    """Return the quorums. A rule may need its own number of members to make a difference."""
    members = () if rule is None else rule.bounds.get("members", ())
    if options.weights:
        size = len(options.weights)
    else:
        size = options.nodes or len(members) or DEFAULT_NODES
    if size > MAX_NODES:
        raise MisuseError(f"the cluster has {size} members, but the limit is {MAX_NODES}")
    weights = dict(zip(ascii_uppercase, options.weights or [1] * size, strict=False))
    return Quorums.weighted(weights, phase1=options.phase1, phase2=options.phase2)


def _breakage(options: argparse.Namespace, rule: Rule | None) -> Breakage:
    if options.own is not None:
        return MUTANTS[adopt(options.own, OF_A_DECISION)]
    if rule is None:
        return UNBROKEN
    if rule.is_of_a_log:
        raise MisuseError(
            f"{rule.id} is a rule of the log, and the proof covers a single decision. "
            f"`paxos rules {rule.id}` shows how to break it"
        )
    return MUTANTS[rule.id]


def _describe_quorums(quorums: Quorums) -> str:
    members = [
        name if weight == 1 else f"{name} (weight {weight})" for name, weight in quorums.weights
    ]
    return (
        f"members {', '.join(members)}; a quorum is {quorums.phase1} in phase 1, "
        f"and {quorums.phase2} in phase 2"
    )


def _conclude(failure: Failure | None, rule: Rule | None) -> tuple[int, dict[str, str]]:
    """Return the exit code, and the error if there is one."""
    if failure is None:
        if rule is None:
            return OK, {}
        return FAILED, {"error": f"without {rule.id} the roles are still safe in this cluster"}
    error = {"error": f"not proved: {_summary(failure)}"}
    if failure.cause is not Cause.VIOLATION:
        return UNKNOWN, error
    return (FAILED, error) if rule is None else (OK, {})


def _summary(failure: Failure) -> str:
    """Describe a failure in one line."""
    if failure.cause is Cause.UNDECIDED:
        step = "" if failure.step is None else f" about {failure.step}"
        return f"the solver gave no answer{step} ({failure.detail}). Try a higher --timeout"
    if failure.claim is None:
        step = "" if failure.step is None else f"the proof cannot follow {failure.step}: "
        return step + failure.detail
    if failure.step is None:
        return f"the lemmas do not imply {failure.claim.name}"
    return f"{failure.step} breaks {failure.claim.name}"


def _failure_as_json(failure: Failure) -> dict[str, Any]:
    claim = failure.claim
    return {
        "cause": failure.cause.value,
        "step": failure.step,
        "claim": None if claim is None else claim.name,
        "sentence": None if claim is None else claim.sentence,
        "detail": failure.detail,
        "example": None if failure.example is None else asdict(failure.example),
    }


def _show_proof(attempt: Attempt, seconds: float, out: Output) -> None:
    paths = plural(sum(attempt.paths.values()), "path")
    out.print(f"proved: {len(LEMMAS)} lemmas, {paths}, in {seconds:.1f} s", style="green")
    out.print("For any number of proposers, learners, ballots, values, messages and restarts:")
    out.print_table([(theorem.name, theorem.sentence) for theorem in THEOREMS], indent=2)
    out.print()
    out.print_wrapped(
        "Not covered: progress, the order of persisting and sending, the routing in Node, and "
        "the log. `paxos explore` and `paxos sim` test those."
    )


def _show_failure(failure: Failure, options: argparse.Namespace, out: Output) -> None:
    out.print(f"NOT proved: {_summary(failure)}", style="bold red")
    command = "paxos explore"
    if options.breaks is not None:
        command += f" --break {options.breaks}"
    elif options.own is not None:
        command += f" --with {options.own}"
    if failure.cause is not Cause.VIOLATION or failure.claim is None:
        out.print(f"This does not show a bug. `{command}` searches for one.")
        return
    out.print_wrapped(f"{failure.claim.sentence} ({failure.claim.source})", "  ")
    if failure.detail:
        out.print(f"  {failure.detail}")
    if failure.example is None:
        out.print("\nNo state is shown: the solver found one, but gave up on simplifying it.")
    else:
        _show_example(failure.example, failure.step, out)
        out.print()
    out.print("The state may be unreachable, so the code may still be safe.")
    out.print(f"`{command}` searches for a real run.")


def _show_example(example: Example, step: str | None, out: Output) -> None:
    out.print("\nin this state", style="bold")
    out.print_table(example.before.items(), indent=2)
    if example.actor is not None:
        out.print("the step", style="bold")
        out.print_wrapped(f"{step}({', '.join(example.arguments)})", f"  {example.actor}: ")
    if example.after:
        out.print("leads to", style="bold")
        out.print_table(example.after.items(), indent=2)


def _list_claims(out: Output) -> Answer:
    answer: dict[str, Any] = {}
    for heading, claims in ("theorems", THEOREMS), ("lemmas", LEMMAS):
        out.print(heading, style="bold")
        rows = [(claim.name, f"{claim.sentence} ({claim.source})") for claim in claims]
        out.print_table(rows, indent=2)
        answer[heading] = [
            {"name": claim.name, "sentence": claim.sentence, "source": claim.source}
            for claim in claims
        ]
    return OK, answer
