"""The state of a reader's page. The page sends it with each click, so the server is stateless."""

import re
import zlib
from base64 import urlsafe_b64decode, urlsafe_b64encode

import msgspec

FRESH = "cluster node A B C\n"
"""The scenario of the first screen."""

LECTURE = (
    "agreement",
    "03-a-dead-proposers-value-lives",
    "break-adopts-a-vote",
    "log-a-hole-is-filled",
)
"""The default lecture: four stories for a quarter of an hour."""

MAX_SCENARIO_BYTES = 4_000_000
"""The size limit of a scenario in a link (bytes, uncompressed)."""

SHOWN = "shown"
COMPARE = "compare"
"""The flags of a link, each after an ampersand: see `PageState.is_shown` and `PageState.beside`."""

OPENS_AS = "# Opens as: "
"""Starts the line of a scenario that holds the name and the flags of its link."""


class PageState(msgspec.Struct, omit_defaults=True):
    """The state of one reader's page."""

    run: str = ""
    """The scenario, packed. Empty for a new cluster."""

    at: int = 0
    """The beat that is shown."""

    plays: bool = False
    """Whether playback is running."""

    dialog: str = ""
    """The open dialog."""

    lesson: int = -1
    """The index of the current lesson, or -1."""

    rule: str = ""
    """The ID of the rule that is selected in a dialog or a lesson."""

    picked: int = -1
    """The index of the selected answer, or -1."""

    quiz: bool = False
    """Whether the reader must predict each reply."""

    name: str = ""
    """The link name of an unchanged story, lesson or new cluster."""

    home: int = 0
    """The beat at which that link opens."""

    lecture: int = 0
    """The position of this story in the lecture, from 1. Zero outside a lecture."""

    playlist: str = ""
    """The stories of the lecture, each after a plus sign. Empty for `LECTURE`."""

    paper: bool = False
    """Whether messages are called Prepare, Promise, Accept and Accepted."""

    shows_hint: bool = False
    is_shown: bool = False
    """Whether the page has played steps for the reader, as "Show me" does. That earns no credit."""

    guesses: int = 0
    right: int = 0
    """The quiz score."""

    seeks: bool = False
    """Whether a search for a failure is running."""

    beside: bool = False
    """Whether to also show the same steps with all rules in place."""

    asked: str = ""
    """The `deliver` command that the current quiz question is about."""

    guess: int = -1

    note: str = ""
    """Feedback on the last click. It replaces the hint."""

    offer: str = ""
    """The action of a button that goes with the note."""

    is_trouble: bool = False
    """Whether the note is an error message."""

    shared: str = ""
    """The link or the command of an exercise, while it waits to be copied."""

    @property
    def is_home(self) -> bool:
        """Whether the page shows its first screen."""
        return not self.run and not self.name and self.lesson < 0

    @property
    def stories(self) -> tuple[str, ...]:
        """The stories of the lecture."""
        return tuple(self.playlist.split("+")[1:]) or LECTURE

    @property
    def link(self) -> str:
        """The URL fragment of this page: a name, a step, the run if it was changed, and flags."""
        flags = {SHOWN: self.is_shown, COMPARE: self.beside}
        return "&".join([self._place, *(flag for flag, is_set in flags.items() if is_set)])

    @property
    def _place(self) -> str:
        name = f"lesson-{self.lesson + 1}" if self.lesson >= 0 else self.name
        if self.lecture:
            name = f"lecture{self.playlist}.{self.lecture}"
        if self.name:
            return f"#{name}" if self.at == self.home else f"#{name}.{self.at}"
        if not self.run:
            return f"#{name}"
        prefix = f"{name}." if name else ""
        return f"#{prefix}{self.at}.{self.run}"


def argument_for(link: str) -> str:
    """Return a link that has a run as `STEP.RUN`, the only such form that `paxos lab` accepts.

    The link's name and flags move into a comment of the run.
    """
    place, ampersand, flags = link.removeprefix("#").partition("&")
    *name, step, run = place.split(".")
    if not name and not flags:
        return place
    text = f"{OPENS_AS}{'.'.join(name)}{ampersand}{flags}\n{unpack(run)}"
    return f"{step}.{pack(text)}"


def fragment_for(argument: str) -> str:
    """Undo `argument_for`. Any other link, even a damaged one, is returned as it is."""
    if not re.fullmatch(r"\d+\.[\w-]+", argument):
        return argument
    step, run = argument.split(".")
    try:
        first_line, _, text = unpack(run).partition("\n")
    except ValueError, zlib.error:
        return argument
    if not first_line.startswith(OPENS_AS):
        return argument
    name, ampersand, flags = first_line.removeprefix(OPENS_AS).partition("&")
    return f"{name}.{step}.{pack(text)}{ampersand}{flags}".removeprefix(".")


def pack(text: str) -> str:
    """Compress a scenario into URL-safe text."""
    return urlsafe_b64encode(zlib.compress(text.encode(), 6, -15)).decode().rstrip("=")


def unpack(letters: str) -> str:
    """Return the scenario of a link. Raises `ValueError` or `zlib.error` for a damaged one."""
    data = urlsafe_b64decode(letters + "=" * (-len(letters) % 4))
    inflater = zlib.decompressobj(-15)
    text = inflater.decompress(data, MAX_SCENARIO_BYTES)
    if not inflater.eof:
        raise ValueError("the link is cut off, or too long")
    return text.decode()
