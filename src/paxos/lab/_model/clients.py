"""The requests of a log's clients, and their answers."""

from typing import Any, NamedTuple

from paxos.proof.scenario.trace import Question


class Exchange(NamedTuple):
    """A request, with the beats in which a node received it and replied."""

    question: Question[Any]
    asked: int
    answered: int | None = None
    reply: Any = None
