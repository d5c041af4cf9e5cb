"""Parses the rules in this package's Markdown files.

A level-2 heading starts a chapter, and a level-3 heading starts a rule. A rule consists of the
paragraphs in `PARTS`, in that order; the last is a list of `FACTS`. A rule for logs may end with
the explorer's shortest path to a violation.
"""

import ast
import re
from importlib.resources import files
from typing import Any

from paxos.errors import MisuseError
from paxos.proof.rules.rule import OUTCOMES, FoundBy, Lesson, Rule, Way

PARTS = {
    "**The rule in one sentence.** (Its source)": r"\*\*(?P<rule>.+)\*\* \((?P<source>.+)\)",
    "Without it: what becomes of a cluster.": r"Without it: (?P<story>.+)",
    "*A question?*": r"\*(?P<question>.+\?)\*",
    "1. An answer, and a line for each of the others": r"(?P<answers>1\. .+\n2\. .+)",
    "<details><summary>Answer</summary>": r"<details><summary>Answer</summary>",
    "2. Why the second answer is right.": r"(?P<right>\d)\. (?P<why>.+)",
    "</details>": r"</details>",
    "- Breaks: two values are chosen": r"(?P<facts>- .+)",
}
"""Maps an example of each paragraph of a rule to the pattern that it must match."""

CLASSES = r"\[\w+\]\(\w+\.py\)(, \[\w+\]\(\w+\.py\))*"

FACTS = {
    "Breaks": "|".join(OUTCOMES),
    "Found by": "|".join(tool.value for tool in FoundBy),
    "Reported as": r"`[a-z-]+`",
    "Bounds": r"`\w+=.+`",
    "Mutant": CLASSES,
    "Mutant of a log": CLASSES,
    "Test": r"`tests/[\w/]+\.py(::\w+)+`",
    "Contradicts M1": ".+",
    "Note": ".+",
}
"""The pattern of each field below a rule. `Contradicts M1` stands for any misconception."""

WAY = re.compile(r"```text\n(?P<steps>(?:.+\n)+)BROKEN (?P<broken>\S+): (?P<sentence>.+)\n```")


def read(name: str) -> list[tuple[str, tuple[Rule, ...]]]:
    """Read the chapters of one file, each with its rules."""
    return parse((files("paxos.proof.rules") / name).read_text(encoding="utf-8"), name)


def parse(text: str, name: str) -> list[tuple[str, tuple[Rule, ...]]]:
    """Parse the text of one file. Raises `MisuseError` with file, line and remedy."""
    chapters: list[tuple[str, list[Rule]]] = []
    for section in re.finditer(r"^(##+) *(.*)\n((?:(?!##).*\n)*)", text, re.MULTILINE):
        level, title, body = section.groups()
        line = text.count("\n", 0, section.start()) + 1
        if level == "##":
            chapters.append((title, []))
        elif level == "###" and chapters:
            chapters[-1][1].append(_rule(title, body, name, line + 1))
        else:
            remedy = "begin a chapter with ## and each of its rules with ###"
            raise MisuseError(f"{name}:{line}: {remedy}")
    return [(chapter, tuple(rules)) for chapter, rules in chapters]


def _rule(rule_id: str, body: str, file_name: str, line: int) -> Rule:
    """Parse the text below a rule's heading. The text starts at `line`."""
    fields: dict[str, str] = {}
    paragraphs = re.finditer(r"(?:.+\n)+", body)
    location = ""  # of the current paragraph, for error messages
    for example, pattern in PARTS.items():
        paragraph = next(paragraphs, None)
        line_number = line + body.count("\n", 0, paragraph.start() if paragraph else len(body))
        location = f"{file_name}:{line_number}: {rule_id}"
        parsed = re.fullmatch(pattern, _join_lines(paragraph[0]) if paragraph else "", re.DOTALL)
        if parsed is None:
            raise MisuseError(f"{location} needs a paragraph like this: {example}")
        fields |= parsed.groupdict()
    # The last paragraph is a list of "- Label: text" items, such as "- Breaks: ...".
    facts = _facts(fields["facts"], location)
    # Strip the number from each answer.
    answers = tuple(answer.partition(" ")[2] for answer in fields["answers"].split("\n"))
    misconceptions = tuple(
        (label.removeprefix("Contradicts "), text)
        for label, text in facts.items()
        if label.startswith("Contradicts ")
    )
    return Rule(
        id=rule_id,
        rule=fields["rule"],
        source=fields["source"],
        story=fields["story"],
        lesson=Lesson(
            question=fields["question"],
            answers=answers,
            right=int(fields["right"]) - 1,  # the correct answer's index; the file counts from 1
            why=fields["why"],
        ),
        breaks=OUTCOMES[facts["Breaks"]],
        found_by=FoundBy(facts["Found by"]),
        test=facts["Test"].strip("`"),
        classes=_classes(facts.get("Mutant", "")),
        log_classes=_classes(facts.get("Mutant of a log", "")),
        bounds=_arguments(facts.get("Bounds", "").strip("`"), location),
        beliefs=misconceptions,
        note=facts.get("Note", ""),
        way=_way(body),  # the explorer's path to a violation
        reported_as=facts.get("Reported as", "").strip("`"),
    )


def _way(body: str) -> Way | None:
    """Parse the explorer's path to a violation, if the rule has one."""
    found = WAY.search(body)
    if found is None:
        return None
    return Way(tuple(found["steps"].splitlines()), found["broken"], found["sentence"])


def _join_lines(paragraph: str) -> str:
    """Join the lines of a paragraph, or those of each item if it is a list."""
    is_list = re.match(r"- |\d\. ", paragraph)
    return re.sub(r"\n +" if is_list else r"\n", " ", paragraph.rstrip())


def _facts(items: str, place: str) -> dict[str, str]:
    """Parse and validate the list of fields at the end of a rule."""
    parts = (item.removeprefix("- ").partition(": ") for item in items.split("\n"))
    facts = {fact: text for fact, _, text in parts}
    for fact, text in facts.items():
        pattern = FACTS.get(re.sub(r"^Contradicts M\d+$", "Contradicts M1", fact))
        if pattern is None:
            raise MisuseError(f"{place}: unknown fact {fact!r}: expected one of {', '.join(FACTS)}")
        if not re.fullmatch(pattern, text):
            right = "`rule.py` lists the outcomes" if fact == "Breaks" else f"Write it as {pattern}"
            raise MisuseError(f"{place}: invalid value {text!r} for {fact}. {right}")
    missing = {"Breaks", "Found by", "Test"} - facts.keys()
    if missing or not facts.keys() & {"Mutant", "Mutant of a log"}:
        raise MisuseError(f"{place}: missing fact {min(missing, default='Mutant')}")
    return facts


def _classes(links: str) -> tuple[str, ...]:
    """Turn each `[Name](file.py)` into `file.Name`."""
    return tuple(f"{file}.{name}" for name, file in re.findall(r"\[(\w+)\]\((\w+)\.py\)", links))


def _arguments(text: str, place: str) -> dict[str, Any]:
    """Evaluate keyword arguments, all of them literals."""
    try:
        call: Any = ast.parse(f"_({text})", mode="eval").body
        return {keyword.arg: ast.literal_eval(keyword.value) for keyword in call.keywords}
    except SyntaxError, ValueError:
        raise MisuseError(f"{place}: write Bounds like `ballots=3, crashes=1`") from None
