"""Reads the annotations of a class: which attributes are state, `Timers` or an `Outbox`."""

from collections.abc import Callable
from typing import Any, ClassVar, Final, get_args

from paxos.errors import MisuseError
from paxos.state_machine._declarations.effects import EffectAttribute, EffectHandle, JobCodec
from paxos.state_machine._types.annotations import origin_of, plain_type
from paxos.state_machine._types.schemas import hints_of
from paxos.state_machine._types.versions import (
    since_in,
)

type _CodecOf = Callable[[Any, str], JobCodec]


def state_annotations(cls: type, base: type) -> dict[str, Any]:
    """Return the attributes that are state, of this class and those between it and `base`."""
    annotations = _own_annotations(cls, base)
    return {name: each for name, each in annotations.items() if not _is_effect(each)}


def state_hints(cls: Any) -> dict[str, Any]:
    """Return the `state_annotations` of a class that has been inspected."""
    return dict(cls._attributes)


def add_effect_attributes(cls: type, base: type, codec_of: _CodecOf) -> None:
    """Give a class a descriptor for each of its `Timers` and `Outbox`, which are not state.

    `codec_of` gets the type of an outbox's jobs, and its place for error messages.
    """
    for name, annotation in _own_annotations(cls, base).items():
        if _is_effect(annotation):
            setattr(cls, name, _effect_attribute(cls, name, annotation, codec_of))


def _is_effect(annotation: Any) -> bool:
    cls = origin_of(plain_type(annotation))
    return isinstance(cls, type) and issubclass(cls, EffectHandle)


def _own_annotations(cls: type, base: type) -> dict[str, Any]:
    reserved = hints_of(base, where=base.__qualname__)  # the base's own attributes are not state
    annotations: dict[str, Any] = {}
    for name, annotation in hints_of(cls, where=cls.__qualname__).items():
        if annotation is ClassVar or annotation is Final:  # without a type, a constant
            continue
        if name.startswith("__"):
            raise MisuseError(
                f"{cls.__qualname__}.{name}: Python mangles names that start with __: rename it"
            )
        if name not in reserved:
            annotations[name] = annotation
        elif annotation != reserved[name]:
            raise MisuseError(
                f"{cls.__qualname__}.{name} is reserved by {base.__name__}: to override it, "
                "annotate it as ClassVar or not at all; otherwise use another name"
            )
    return annotations


def _effect_attribute(cls: type, name: str, annotation: Any, codec_of: _CodecOf) -> EffectAttribute:
    where = f"{cls.__qualname__}.{name}"
    if hasattr(cls, name) and not isinstance(getattr(cls, name), EffectAttribute):
        raise MisuseError(f"{where}: remove the value or the method of this name")
    plain = plain_type(annotation)
    if not hasattr(plain, "__parameters__"):  # only an outbox is generic
        return EffectAttribute(name, since_in(annotation), None, plain, annotation)
    if not get_args(plain):
        raise MisuseError(f"{where}: name the type of its jobs, as in `{name}: Outbox[str]`")
    (job_type,) = get_args(plain)
    jobs = codec_of(job_type, where)
    return EffectAttribute(name, since_in(annotation), jobs, origin_of(plain), annotation)
