"""Loads the lessons from `course.toml`, and judges a reader's attempts."""

from functools import lru_cache
from importlib.resources import files

import msgspec

from paxos.codec._decoders import decode_toml
from paxos.errors import MisuseError
from paxos.lab._model.recording import Recording
from paxos.lab._text.goals import GOALS, MISSES
from paxos.proof.scenario.transcript import parse


class Exercise(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One lesson."""

    title: str
    task: str
    hint: str
    start: str
    """The scenario that it starts with."""

    solution: tuple[str, ...]
    """Commands. `play` delivers everything, or lets time pass."""

    goal: str
    """The key in `GOALS` that solves it."""

    missed_if: str = "all nodes learn"
    """The key in `MISSES` that ends an attempt."""

    moral: str = ""
    is_secret: bool = False
    """Whether the page hides which rule is missing. That rule is then the moral."""

    opening: str = (
        "Propose a value, click a message to deliver it, drop it with ✕, or crash a node."
    )
    """What the page says before the first move: where to begin, but not the solution."""

    refutes: tuple[str, ...] = ()
    """The misconceptions that it addresses, by their IDs in `paxos.proof.rules.table.BELIEFS`."""

    story: str = ""
    """The story that shows the removed rule at work, and leads to this lesson."""

    earlier: tuple[Exercise, ...] = ()
    """Released versions with another task. Saved links still contain their runs."""

    def version_for(self, run: Recording) -> Exercise:
        """Return the version of this lesson in which a run was started."""
        for version in self.earlier:
            if version.start in run.text_until(run.last):  # a question may precede it
                return version
        return self

    @property
    def rule(self) -> str:
        """The ID of the rule that it removes, or an empty string."""
        _, _, rest = self.start.partition(" breaks=")
        return rest.partition("\n")[0]

    def is_set_up_in(self, run: Recording) -> bool:
        """Whether a run begins with this lesson's setup. A reader can step back, and change it."""
        opening, *steps = run.steps_until(run.last)
        setup = _steps_of_setup(self.start, opening)
        return setup is not None and steps[: len(setup)] == setup

    def why_not_set_up_in(self, run: Recording) -> str:
        """Say why a run without this lesson's setup does not count."""
        opening, *steps = run.steps_until(run.last)
        setup = _steps_of_setup(self.start, opening)
        if setup is not None and setup[: len(steps)] == steps:  # as in a link to an early step
            return "This run ends before the setup of this lesson is complete. "
        return "You have changed the setup of this lesson, so this run does not count. "

    def is_solved_by(self, run: Recording) -> bool:
        """Whether a run has reached the goal from this lesson's setup."""
        return self.is_set_up_in(run) and not self._accident(run) and bool(GOALS[self.goal](run))

    def why_missed_by(self, run: Recording) -> str:
        """Say why an unsolved attempt has failed, without a period. Empty if it has not."""
        return self._accident(run) or MISSES[self.missed_if](run)

    def _accident(self, run: Recording) -> str:
        """Describe a violation despite all rules, which takes a fault such as a lost disk."""
        if self.rule or not run.broken:
            return ""
        _, sentence = min(run.broken.values())
        return sentence.rstrip(".")


@lru_cache(maxsize=64)
def _steps_of_setup(start: str, opening: str) -> list[str] | None:
    """Return the steps that a setup takes in this cluster, or None if it is impossible there.

    A link from an earlier release has the cluster of that release, whose steps may differ.
    """
    _, *commands = (line.text for block in parse(start) for line in block.commands)
    run = Recording(opening)
    try:
        for command in commands:
            run.perform(command)
    except MisuseError:
        return None
    return run.steps_until(run.last)[1:]


class Course(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The contents of `course.toml`, whose comments describe these fields."""

    agreement: str
    demo: tuple[tuple[str, str], ...]
    summary: tuple[tuple[str, str], ...]
    suspects: dict[str, str]
    chapters: dict[str, tuple[int, ...]]
    lessons: tuple[Exercise, ...]


COURSE = decode_toml((files("paxos.lab") / "course.toml").read_bytes(), Course)
LESSONS = COURSE.lessons
SEQUENCE = [number - 1 for numbers in COURSE.chapters.values() for number in numbers]
"""The indexes of the lessons, in the order in which to take them."""
