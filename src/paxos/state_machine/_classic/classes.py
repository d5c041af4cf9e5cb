"""Inspects a class as one whose commands run on every node."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from paxos.errors import MisuseError
from paxos.state_machine._classic.attributes import attribute_shape
from paxos.state_machine._classic.operations import Operations
from paxos.state_machine._classic.shapes import ClassicShape
from paxos.state_machine._declarations.effects import effect_attributes
from paxos.state_machine._declarations.methods import methods_of
from paxos.state_machine._types.schemas import classic_codec


@dataclass(frozen=True, slots=True)
class ClassicClass:
    """What running on every node needs to know about a class."""

    commands: Operations
    queries: Operations
    attributes: Mapping[str, ClassicShape] = field(default_factory=dict[str, ClassicShape])
    jobs: Mapping[str, ClassicShape] = field(default_factory=dict[str, ClassicShape])
    """The shape of the jobs of each outbox."""

    refusal: str = ""
    """What a class that runs once has that a classic one may not. The other fields are empty."""


def classic_of(cls: Any) -> ClassicClass:
    """Return the result of `inspect_as_classic`, which runs at the first call.

    A class that runs once needs it only to replay old calls, or to load their state.
    """
    classic: ClassicClass = cls._declaration.as_classic()
    return classic


def inspect_as_classic(cls: Any, annotations: Mapping[str, Any]) -> ClassicClass:
    """Raises `MisuseError` for an unsupported type, unless the class runs once."""
    try:
        attributes = {name: attribute_shape(cls, name, it) for name, it in annotations.items()}
        jobs = _job_shapes(cls)
        methods = methods_of(cls)
        for method in methods:
            method.resolve()
    except MisuseError as error:
        if not cls._declaration.may_run_once:
            raise
        return ClassicClass(Operations(()), Operations(()), refusal=str(error))
    commands = [method for method in methods if method.kind == "command"]
    queries = [method for method in methods if method.kind == "query"]
    accepts_names = not cls._is_inspected_late
    return ClassicClass(
        Operations(commands, accepts_names=accepts_names),
        Operations(queries, accepts_names=accepts_names),
        attributes,
        jobs,
    )


def _job_shapes(cls: type) -> dict[str, ClassicShape]:
    shapes: dict[str, ClassicShape] = {}
    for outbox in effect_attributes(cls):
        if outbox.jobs is not None:
            codec = classic_codec(outbox.jobs.annotation, f"{cls.__qualname__}.{outbox.name}")
            shapes[outbox.name] = ClassicShape(name=outbox.name, codec=codec)
    return shapes
