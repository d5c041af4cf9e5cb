"""Answers the clicks of the page's script. The link holds the whole state: a step and a run."""

import zlib
from functools import lru_cache, partial

import msgspec
from msgspec.structs import replace

from paxos.codec._decoders import json_decoder
from paxos.errors import MisuseError
from paxos.lab._workbench.page import body
from paxos.lab.state import pack, unpack
from paxos.workbench._cluster import RunStep
from paxos.workbench._recording import Recording
from paxos.workbench._run import Run
from paxos.workbench._submission import Submission

MAX_STEPS = 2000


class _State(msgspec.Struct):
    run: str = ""
    at: int = 0


class _Click(msgspec.Struct):
    do: str
    value: str = ""
    state: _State | None = None
    width: int = 1280


def link_to(run: Run, at: int = 0) -> str:
    """Return the part of a link after the `#`."""
    return f"{at}.{_packed(run)}"


def _packed(run: Run) -> str:
    return pack(msgspec.json.encode(run).decode())


def parse_link(link: str) -> tuple[Run, int]:
    """Return the run and the step of a link."""
    at, _, packed = link.partition(".")
    try:
        return json_decoder(Run).decode(unpack(packed)), int(at)
    except (ValueError, zlib.error, msgspec.MsgspecError) as error:
        raise MisuseError("this link is truncated, or is not a run of the workbench") from error


class Workbench:
    """The lab for one class. A page without a link shows the `first` run."""

    def __init__(self, submission: Submission, first: Run) -> None:
        self._submission = submission
        self._title = submission.cls.__name__
        self._first = first
        self._recording_of = lru_cache(maxsize=8)(partial(Recording, submission))

    def answer(self, request: bytes) -> str:
        """Return the page after a click, as JSON."""
        click = json_decoder(_Click).decode(request)
        trouble = ""
        try:
            run, at = self._after(click)
            recording = self._record(run)
        except MisuseError as error:
            recording = self._recording_of(self._first)
            at = 0
            trouble = f"Back at the start, because {error}."
        if edited := self._submission.edited_file():
            trouble = f"{edited.name} has changed, but this is the old code: restart the lab."
        at = max(0, min(at, recording.last))
        is_branch = bool(self._first.steps) and recording.run != self._first
        plays = click.do == "play" and at < recording.last  # any other click pauses
        html = body(
            self._title, recording, at, click.width, trouble, is_branch=is_branch, plays=plays
        )
        page = {
            "html": str(html),
            "state": _State(_packed(recording.run), at),
            "link": f"#{link_to(recording.run, at)}",
        }
        return msgspec.json.encode(page).decode()

    def _record(self, run: Run) -> Recording:
        if len(run.steps) > MAX_STEPS and run != self._first:
            raise MisuseError(f"a run may have at most {MAX_STEPS:,} steps")
        return self._recording_of(run)

    def _after(self, click: _Click) -> tuple[Run, int]:
        """Return the run and the step that a click leads to."""
        verb, _, argument = click.do.partition(" ")
        link = click.value.removeprefix("#")
        if verb == "link" and link:
            return parse_link(link)
        if verb in ("link", "first") or click.state is None:
            return self._first, 0
        run, at = parse_link(f"{click.state.at}.{click.state.run}")
        steps = self._record(run).steps_until(at)
        match verb:
            case "go":
                return run, int(argument or click.value)
            case "move":
                return run, at + int(argument)
            case "play":
                return run, at + 1
            case "start":
                return replace(run, steps=(), heals=False), 0
            case "heal":
                healed = replace(run, steps=steps, heals=True)
                return healed, self._record(healed).last
            case "act":
                next_id = max((step.id for step in steps), default=0) + 1
                step = replace(json_decoder(RunStep).decode(argument), id=next_id)
                return replace(run, steps=(*steps, step), heals=False), len(steps) + 1
            case _:
                return run, at
