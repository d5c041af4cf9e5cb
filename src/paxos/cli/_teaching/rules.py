"""`paxos rules`: list the rules of the algorithm, or explain one, starting with a question."""

import argparse
import sys
from typing import Any

from paxos.cli._shell.argument_types import name_in
from paxos.cli._shell.output import OK, Answer, Output
from paxos.proof.rules.rule import OUTCOMES, Rule
from paxos.proof.rules.table import RULES, rule_of, rules_as_json

HEADINGS = {"one decision": "Rules of one decision", "log": "Rules that a log adds"}


def rules(options: argparse.Namespace, out: Output) -> Answer:
    """List the rules, or explain one."""
    table = rules_as_json()
    if options.rule is None:
        for subject, heading in HEADINGS.items():
            out.print(heading, style="bold")
            rows = [(row["id"], row["rule"]) for row in table if row["of"] == subject]
            out.print_table(rows, indent=2)
            out.print()
        out.print("`paxos rules RULE` explains one of them.")
        return OK, table
    rule_id = rule_named(options.rule).id
    rule = next(row for row in table if row["id"] == rule_id)
    out.print(rule["id"], style="bold")
    _ask(rule["lesson"], out)
    _explain(rule, out)
    return OK, [rule]


def rule_named(wanted: str) -> Rule:
    """Resolve a rule name given by the user. Raises `MisuseError` if it matches no rule."""
    return rule_of(name_in([rule.id for rule in RULES], wanted, "rule", "rules"))


def _ask(lesson: dict[str, Any], out: Output) -> None:
    """Print the quiz question. On a terminal, wait for an answer before revealing the solution."""
    out.print()
    out.print_wrapped(lesson["question"])
    for number, answer in enumerate(lesson["answers"], start=1):
        out.print_wrapped(answer, f"  {number}. ")
    out.print()
    right = f"{lesson['right'] + 1}"
    verdict = f"Answer: {right}. "
    if not out.quiet and out.console.file.isatty() and sys.stdin.isatty():
        given = _read_answer(len(lesson["answers"]), out)
        if given:
            verdict = "Right. " if given == right else f"No, the answer is {right}. "
    out.print_wrapped(verdict + lesson["why"])


def _read_answer(count: int, out: Output) -> str:
    """Read the number of an answer. Returns an empty string if the user skips the question."""
    choices = [str(number) for number in range(1, count + 1)]
    while True:
        try:
            given = out.console.input(f"Your answer (1 to {count}, or Enter to see it): ").strip()
        except EOFError:
            out.print()
            return ""
        if not given or given in choices:
            return given


def _explain(rule: dict[str, Any], out: Output) -> None:
    """Print the rule, what goes wrong without it, and the commands that demonstrate that."""
    out.print()
    words_by_outcome = {outcome_id: words for words, outcome_id in OUTCOMES.items()}
    facts = {
        "Rule": rule["rule"],
        "Source": rule["source"],
        "Without it": rule["story"],
        "Breaks": words_by_outcome[rule["breaks"]],
        "Mutant": f"{rule['mutant']}, found by: {rule['found_by']}",
        "Test": rule["test"],
        "Note": rule["note"],
        "Refutes": " ".join(f'"{belief["belief"]}"' for belief in rule["misconceptions"]),
    }
    out.print_table((name, text) for name, text in facts.items() if text)
    commands = {"See it": rule["shown_by"], "In a log": rule["shown_in_a_log_by"]}
    for name, command in commands.items():
        if command:  # not wrapped, so that it can be copied
            out.print(f"{name:<10}  paxos {command}")
    counterexample = rule["way"]
    if counterexample:
        out.print("\nThe shortest path to the failure:")
        for number, step in enumerate(counterexample["steps"], start=1):
            out.print_wrapped(step, f"  {number:2}. ")
        out.print_wrapped(counterexample["sentence"], "  Broken: ")
