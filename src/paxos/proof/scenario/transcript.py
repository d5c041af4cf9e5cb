"""Scenario files: commands, each followed by its output.

    # Comments explain the run.
    cluster node A B C

    propose A x
    ----
    A saves: prepared 1
    A>A prepare 1.A
    A>B prepare 1.A
    A>C prepare 1.A

A blank line ends a block. Playing the commands must produce exactly the output in the file. After
an intended change, regenerate the output and review the diff. (The format is modeled on the
`testdata` of etcd's raft.)
"""

import difflib
from collections.abc import Callable, Iterable, Sequence
from importlib import resources
from itertools import groupby

from paxos.errors import MisuseError
from paxos.immutable import Immutable
from paxos.proof._shell import shell_command

RULE = "----"
"""The separator between commands and their output."""

NO_EFFECT = "no effect:"
"""The prefix of the output of a command that changed nothing."""

SUFFIX = ".scenario"


class LineError(MisuseError):
    """A line of a scenario is invalid or impossible."""

    def __init__(self, line: int, problem: str) -> None:
        super().__init__(f"line {line}: {problem}")
        self.line = line


class Line(Immutable):
    """One line of a file, with its 1-based line number."""

    number: int
    text: str


class Block(Immutable):
    """A paragraph of a scenario: comments and commands, then a separator and the output."""

    lines: tuple[Line, ...]
    output: tuple[str, ...] = ()

    @property
    def commands(self) -> tuple[Line, ...]:
        """The lines that are not comments."""
        return tuple(line for line in self.lines if not line.text.startswith("#"))

    def __str__(self) -> str:
        rule = [RULE] if self.commands else []
        return "\n".join([*(line.text for line in self.lines), *rule, *self.output])


def parse(text: str) -> list[Block]:
    """Parse a scenario file into blocks."""
    lines = [Line(number, line.rstrip()) for number, line in enumerate(text.split("\n"), start=1)]
    groups = groupby(lines, key=lambda line: line.text != "")
    return [_block(list(group)) for is_text, group in groups if is_text]


def _block(lines: Sequence[Line]) -> Block:
    at = next((at for at, line in enumerate(lines) if line.text == RULE), len(lines))
    block = Block(tuple(lines[:at]), tuple(line.text for line in lines[at + 1 :]))
    if at < len(lines) and not block.commands:
        raise LineError(lines[at].number, f"there is no command above this {RULE}")
    return block


def render(blocks: Iterable[Block]) -> str:
    """Return the text of a scenario file."""
    return "\n\n".join(map(str, blocks)) + "\n"


def rewrite(blocks: Iterable[Block], play: Callable[[Line], Iterable[str]]) -> list[Block]:
    """Return the blocks with their output regenerated.

    `play` returns the output of one command. If it raises `MisuseError`, the line number is added
    to the message.
    """
    return [
        Block(block.lines, tuple(said for line in block.commands for said in numbered(line, play)))
        for block in blocks
    ]


def numbered[T](line: Line, action: Callable[[Line], T]) -> T:
    """Apply a function to a line, adding the line number to any `MisuseError`."""
    try:
        return action(line)
    except MisuseError as error:
        raise LineError(line.number, str(error)) from error


def difference(expected: str, found: str) -> str:
    """Return a unified diff of the recorded and actual transcripts, or "" if they match."""
    wanted, played = (  # files from earlier releases have no "no effect" lines
        [line for line in text.splitlines() if not line.startswith(NO_EFFECT)]
        for text in (render(parse(expected)), found)
    )
    lines = difflib.unified_diff(wanted, played, "as checked in", "as played now", lineterm="", n=8)
    return "\n".join(lines)


def lab_command(scenario: object, own_code: str | None = None, command: str = "lab") -> str:
    """Return the shell command that opens a scenario, given by path or name, in the lab."""
    own = [] if own_code is None else ["--with", own_code]
    return shell_command(["paxos", command, *own, str(scenario)])


def write(opening: object, commands: Iterable[object], comment: str = "") -> str:
    """Return the text of a scenario file with one block per command, and no output."""
    story = [f"# {line}".rstrip() for line in comment.splitlines()]
    texts = ["\n".join(story)] if story else []
    return "\n\n".join([*texts, str(opening), *map(str, commands)]) + "\n"


def shipped() -> dict[str, str]:
    """Return the text of each built-in scenario, by name, in reading order."""
    directory = resources.files("paxos.proof.scenario") / "files"
    found = [entry for entry in directory.iterdir() if entry.name.endswith(SUFFIX)]
    return dict(sorted((e.name.removesuffix(SUFFIX), e.read_text(encoding="utf-8")) for e in found))
