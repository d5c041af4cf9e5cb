"""A stage for tests, which takes commands as text and records all events."""

from __future__ import annotations

from typing import TypeVar

from paxos.messages import Envelope, Message
from paxos.proof.scenario.commands import parse
from paxos.proof.scenario.header import parse_opening
from paxos.proof.scenario.syntax import parse_envelope, split_words
from paxos.proof.scenario.trace import TraceEvent
from paxos.proof.sim.checked_cluster import nodes_of
from paxos.proof.sim.cluster import Stage

H = TypeVar("H", bound=TraceEvent)


class Theatre:
    """A cluster, and what has happened to it."""

    def __init__(self, opening: str) -> None:
        self.seen: list[TraceEvent] = []
        self.stage = Stage(nodes_of(parse_opening(opening)), self.seen.append)

    def play(self, *lines: str) -> None:
        for line in lines:
            self.stage.perform(parse(line))

    def decide(self, proposer: str, members: str) -> None:
        """Let these members choose x in the first ballot of this node."""
        id = f"1.{proposer}"
        self.play(f"propose {proposer} x")
        for ask, answer in (
            (f"prepare {id}", f"promise {id} nothing"),
            (f"accept {id}=x", f"accepted {id}=x"),
        ):
            self.play(*(f"deliver {proposer}>{member} {ask}" for member in members))
            self.play(*(f"deliver {member}>{proposer} {answer}" for member in members))

    def of(self, kind: type[H]) -> list[H]:
        """Return all events of this type."""
        return [happening for happening in self.seen if isinstance(happening, kind)]

    def envelope(self, text: str) -> Envelope[Message[str]]:
        return parse_envelope(split_words(text))
