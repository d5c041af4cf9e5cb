"""The shapes of a plain instance whose class has types that a classic class may not have."""

from copy import deepcopy
from functools import partial
from typing import Any

from paxos.errors import MisuseError
from paxos.state_machine._classes.codecs import INVALID, Codec, check_type, factory_for
from paxos.state_machine._encoding.schemas import state_annotations
from paxos.state_machine._typed.shapes import Shape


def plain_attributes(cls: type, base: type) -> dict[str, Shape]:
    """Return the state of a class. Raises `MisuseError` for an invalid type or initial value."""
    annotations = state_annotations(cls, base)
    return {name: _attribute(cls, name, annotation) for name, annotation in annotations.items()}


def plain_jobs(name: str, job_type: Any, where: str) -> Shape:
    """Return the shape of the jobs of an outbox."""
    check_type(job_type, where)
    return Shape(name=name, codec=Codec(job_type))


def _attribute(cls: type, name: str, annotation: Any) -> Shape:
    where = f"{cls.__qualname__}.{name}"
    check_type(annotation, where)
    factory = factory_for(annotation)
    if hasattr(cls, name):
        value = getattr(cls, name)
    elif factory is not None and factory not in (int, float, str, bool):
        value = factory()
    else:
        raise MisuseError(f"{where}: give it an initial value, as in `{name}: int = 0`")
    codec = Codec[Any](annotation)
    try:
        codec.checked(value)
    except INVALID as error:
        raise MisuseError(f"{where}: its initial value does not fit its type: {error}") from error
    return Shape(name=name, codec=codec, first=partial(deepcopy, value))
