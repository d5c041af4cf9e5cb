"""The arguments and the result of a method, for calls whose arguments travel by name.

Such a call is `{method: {parameter: value}}`, and has only the arguments that the caller gave.
"""

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import deepcopy
from functools import partial
from inspect import Parameter, signature
from typing import Any, Final

import msgspec
from msgspec import Raw, Struct

from paxos.codec._decision import MAX_VALUE_BYTES
from paxos.codec._decoders import msgpack_decoder
from paxos.errors import MisuseError
from paxos.state_machine._errors import shown
from paxos.state_machine._types.codecs import INVALID, SCREENED_BYTES, codec_for
from paxos.state_machine._types.composites import composite_of
from paxos.state_machine._types.contents import SCALARS
from paxos.state_machine._types.descriptions import ContainerType, ScalarType, TupleType, Type
from paxos.state_machine._types.encoded import map_of
from paxos.state_machine._types.equality import fields_of
from paxos.state_machine._types.models import encode_any
from paxos.state_machine._types.schemas import check_parameter, classic_codec, hints_of
from paxos.state_machine._types.sizes import is_far_larger
from paxos.state_machine._types.versions import VersionedCodec, newest_in, since_in

NAMED: Final = b"\x81"
"""The first byte of a call by name: a map with one entry. A call by position is an array."""

split_map: Final = msgpack_decoder(dict[str, Raw]).decode


class Parameters:
    """Encodes and decodes the arguments and the result of one method."""

    def __init__(self, function: Callable[..., object]) -> None:
        """Read the annotations. Raises `MisuseError` for a type that cannot be encoded."""
        where = function.__qualname__
        hints = hints_of(function, where)
        parameters = list(signature(function).parameters.values())[1:]  # skip `self`
        for parameter in parameters:
            check_parameter(parameter, hints, where)
        self.names = [parameter.name for parameter in parameters]
        self.codecs = {
            name: codec_for(hints[name], f"{where}, parameter {name}", omits_unset=True)
            for name in self.names
        }
        if "return" not in hints:
            raise MisuseError(f"{where}: annotate its return type, even if it is None")
        self.result = codec_for(hints["return"], f"{where}, return type", may_be_any=True)
        self._name = function.__name__
        self.head = NAMED + encode_any(self._name)
        self._positional = [it.name for it in parameters if it.kind is not Parameter.KEYWORD_ONLY]
        fields = [_field_of(parameter, hints[parameter.name]) for parameter in parameters]
        self.struct: type[Struct] = msgspec.defstruct(
            self._name, fields, kw_only=True, forbid_unknown_fields=True
        )
        self._all = codec_for(self.struct, where)
        self._decode: Callable[[Any], Struct] = self._all.read
        self._checked = [it for it in self.codecs.items() if not _is_verbatim(it[1].type)]
        self._required = {it.name for it in parameters if it.default is Parameter.empty}
        self._is_plain = (
            all(codec.is_plain for codec in self.codecs.values()) and not self._all.renames
        )
        """Whether msgspec encodes and decodes all arguments by itself."""

        # In a union that msgspec refuses, another member may take a scalar, as an enum does.
        self._scalar_results = _scalars_of(self.result.type) if self.result.is_native else []
        self.newest = newest_in(self._all.type)
        """The newest version that a `Since` in the parameters names."""

        self._since = {name: since_in(hints[name]) for name in self.names}
        self._defaults = {parameter.name: parameter.default for parameter in parameters}
        self._versioned = _versioned_codecs(hints, self.names) if self.newest > 1 else {}
        self._has_containers = any(map(_is_container, self._all.type.reachable))
        self._needs_preparing = self.newest > 1

    def expect_timers(self) -> None:
        """Measure containers before encoding them, because a node may build this method's calls."""
        self._needs_preparing |= self._has_containers

    def encode(self, args: tuple[object, ...], kwargs: dict[str, object]) -> bytes:
        """Return the payload of a call. Raises one of `INVALID` for wrong arguments."""
        given = dict(zip(self._positional, args))  # noqa: B905 - a keyword would double its time
        if len(given) < len(args):
            raise TypeError("Extra positional arguments provided")
        if kwargs:
            given = self._with_keywords(given, kwargs)
        if self._needs_preparing:
            given = self._prepared(given)
        try:
            return self.head + self._encode_checked(given)
        except INVALID:  # perhaps for a view of the state, whose copy is a real container
            return self.head + self._encode_checked(deepcopy(given))

    def _with_keywords(self, given: dict[str, object], kwargs: dict[str, Any]) -> dict[str, object]:
        """Add keyword arguments in the order of the parameters, so that equal calls are equal."""
        for name in kwargs:
            if name in given:
                raise TypeError(f"Argument '{name}' given by name and position")
            if name not in self.names:
                raise TypeError(f"Unexpected keyword argument '{name}'")
        return given | {name: kwargs[name] for name in self.names if name in kwargs}

    def _prepared(self, given: dict[str, object]) -> dict[str, object]:
        if self._has_containers and is_far_larger(given, MAX_VALUE_BYTES):
            raise MisuseError(
                f"the arguments of {self._name} are far larger than the limit of a call: divide "
                "them among several calls"
            )
        return {name: it for name, it in given.items() if not self._is_new_default(name, it)}

    def _is_new_default(self, name: str, value: object) -> bool:
        """Whether a parameter with `Since` has its default, so that older code can run the call."""
        return self._since[name] > 1 and value == self._defaults[name]

    def _encode_checked(self, given: dict[str, object]) -> bytes:
        if self._is_plain:
            data = encode_any(given)
        else:
            data = map_of([(encode_any(name), self._dump(name, it)) for name, it in given.items()])
        if len(data) < SCREENED_BYTES or not self._needs_no_check(given):
            arguments = self._decode(data)
            for name, codec in self._checked:
                if name in given:
                    codec.check(given[name], getattr(arguments, name))
        return data if self._is_plain else self._all.with_stored_names(data)

    def _needs_no_check(self, given: dict[str, object]) -> bool:
        if not self._checked or self._versioned or not self._required.issubset(given):
            return False
        return all(self.codecs[name].needs_no_check(it) for name, it in given.items())

    def _dump(self, name: str, value: object) -> bytes:
        dump = self.codecs[name].dump
        if name in self._versioned:
            value = self._versioned[name].oldest_form(dump(value))
        return dump(value)

    def decode(self, data: bytes | Raw) -> Struct:
        """Decode a map of arguments. Raises one of `INVALID` if it has anything unknown."""
        if self._is_plain:
            return self._decode(data)
        data = self._all.from_any_names(bytes(data))
        arguments = self._decode(data)
        for name, value in split_map(data).items():
            codec = self.codecs[name]
            if codec.type.composites:
                codec.check_fields(bytes(value), getattr(arguments, name))
        return arguments

    def is_known(self, data: bytes | Raw, version: int) -> bool:
        """Whether classic code of this version has every parameter and field in these arguments."""
        for name, value in split_map(self._all.from_any_names(bytes(data))).items():
            codec = self._versioned.get(name)
            if self._since[name] > version or (codec and not codec.is_known(bytes(value), version)):
                return False
        return True

    def version_needed_by(self, arguments: Struct) -> int:
        """Return the newest `Since` of a parameter or field that differs from its default."""
        return max(_versions_used_by(arguments), default=1)

    def encode_result(self, value: object) -> bytes:
        """Encode a result. Raises `MisuseError` if it does not have the declared type."""
        try:
            if type(value) in self._scalar_results:
                return encode_any(value)
            return self.result.encode(value)
        except INVALID as error:
            raise MisuseError(
                f"{self._name} returned {shown(value)}, which does not fit its return type "
                f"({error}): correct the value or the annotation"
            ) from error


def _is_container(declared: Type) -> bool:
    """Whether a small value of this type can have a huge encoding, as `[text] * n` does."""
    return isinstance(declared, ContainerType | TupleType) or declared.form == "any"


def _is_verbatim(declared: Type) -> bool:
    """Whether all that decodes as this type is intact. A float may have rounded an int."""
    scalars = _scalars_of(declared)
    return len(scalars) == len(declared.members) and float not in scalars


def _scalars_of(declared: Type) -> list[type]:
    """Return the classes whose values all fit a type, and so need no check."""
    members = [it for it in declared.members if isinstance(it, ScalarType) and not it.constraints]
    return [member.cls for member in members if member.cls in SCALARS]


def _versioned_codecs(hints: dict[str, Any], names: list[str]) -> dict[str, VersionedCodec[Any]]:
    """Return a codec for each parameter whose fields with `Since` can be left out."""
    codecs: dict[str, VersionedCodec[Any]] = {}
    for name in names:
        with suppress(MisuseError):
            codecs[name] = classic_codec(hints[name], name)
    return {name: codec for name, codec in codecs.items() if codec.newest > 1}


def _field_of(parameter: Parameter, annotation: Any) -> tuple[Any, ...]:
    if parameter.default is Parameter.empty:
        return parameter.name, annotation
    if type(parameter.default) in SCALARS:
        return parameter.name, annotation, parameter.default
    own_copy = partial(deepcopy, parameter.default)  # calls must not share a mutable default
    return parameter.name, annotation, msgspec.field(default_factory=own_copy)


def _versions_used_by(value: Any) -> Iterator[int]:
    values = [value]
    for each in values:  # grows during the loop
        cls: Any = each.__class__
        composite = composite_of(cls) if issubclass(cls, Struct) else None
        declared = () if composite is None else composite.fields
        for field in declared:
            if since_in(field.annotation) > 1:
                default = field.default if field.factory is None else field.factory()
                if getattr(each, field.name) != default:
                    yield since_in(field.annotation)
        if (fields := fields_of(each)) is not None:
            values += [*fields, *fields.values()]
        elif issubclass(cls, list | tuple | deque | set | frozenset):
            values += each
