"""The arguments and the result of a method, for calls whose arguments travel by name.

Such a call is `{method: {parameter: value}}`, and has only the arguments that the caller gave.
"""

from collections.abc import Callable, Iterator, Sized
from contextlib import suppress
from copy import deepcopy
from functools import partial
from inspect import Parameter, signature
from types import NoneType, UnionType
from typing import Any, Final, get_args

import msgspec
from msgspec import Raw, Struct
from msgspec.structs import asdict

from paxos.codec._decision import MAX_VALUE_BYTES
from paxos.codec._decoders import msgpack_decoder
from paxos.errors import MisuseError
from paxos.state_machine._errors import shown
from paxos.state_machine._types.annotations import origin_of, plain_type
from paxos.state_machine._types.codecs import (
    INVALID,
    Codec,
    check_type,
    decode_with,
    decoder_for,
    field_hints,
    parts_of,
)
from paxos.state_machine._types.encoded import map_of
from paxos.state_machine._types.models import encode_any, is_model_class
from paxos.state_machine._types.renaming import renaming_for
from paxos.state_machine._types.schemas import check_parameter, classic_codec, hints_of
from paxos.state_machine._types.sizes import is_far_larger
from paxos.state_machine._types.versions import VersionedCodec, since_in

NAMED: Final = b"\x81"
"""The first byte of a call by name: a map with one entry. A call by position is an array."""

split_map: Final = msgpack_decoder(dict[str, Raw]).decode

_SCALARS: Final = (NoneType, bool, int, float, str, bytes)


class Parameters:
    """Encodes and decodes the arguments and the result of one method."""

    def __init__(self, function: Callable[..., object]) -> None:
        """Read the annotations. Raises `MisuseError` for a type that cannot be encoded."""
        where = function.__qualname__
        hints = hints_of(function, where)
        parameters = list(signature(function).parameters.values())[1:]  # skip `self`
        for parameter in parameters:
            check_parameter(parameter, hints, where)
            check_type(hints[parameter.name], f"{where}, parameter {parameter.name}")
        if "return" not in hints:
            raise MisuseError(f"{where}: annotate its return type, even if it is None")
        check_type(hints["return"], f"{where}, return type", may_be_any=True)
        self._name = function.__name__
        self.head = NAMED + encode_any(self._name)
        self.names = [parameter.name for parameter in parameters]
        self._positional = [it.name for it in parameters if it.kind is not Parameter.KEYWORD_ONLY]
        fields = [_field_of(parameter, hints[parameter.name]) for parameter in parameters]
        self.struct: type[Struct] = msgspec.defstruct(
            self._name, fields, kw_only=True, forbid_unknown_fields=True
        )
        self._decoder: msgspec.msgpack.Decoder[Struct] = decoder_for(self.struct)
        self._decode = self._decoder.decode
        codecs = {name: Codec[Any](hints[name]) for name in self.names}
        self._special = {name: codec for name, codec in codecs.items() if not codec.is_plain}
        self.result = Codec[Any](hints["return"])
        try:
            self._renaming = renaming_for(self._decoder)
            self._result_renaming = renaming_for(self.result.decoder)
        except TypeError as error:
            raise MisuseError(f"{where}: {error}") from error
        self._is_plain = not self._special and self._renaming is None
        self._scalar_results = _scalars_of(hints["return"])
        self.newest = max(map(since_in, parts_of(self.struct)))
        """The newest version that a `Since` in the parameters names."""

        self._since = {name: since_in(hints[name]) for name in self.names}
        self._defaults = {parameter.name: parameter.default for parameter in parameters}
        self._versioned = _versioned_codecs(hints, self.names) if self.newest > 1 else {}
        self._has_containers = any(_has_containers(hints[name]) for name in self.names)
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
            self._decode(data)
            return data
        data = map_of((encode_any(name), self._encode_one(name, it)) for name, it in given.items())
        if self._renaming is not None:
            data = self._renaming.to_stored(data)
        self.decode(data)
        return data

    def _encode_one(self, name: str, value: object) -> bytes:
        codec = self._special.get(name)
        if codec is None:
            return encode_any(value)
        if name in self._versioned:
            return self._versioned[name].encode_for_all(value)
        if not codec.has_models:
            return codec.encode(value)
        return codec.checked(value, omits_unset=True)

    def decode(self, data: bytes | Raw) -> Struct:
        """Decode a map of arguments. Raises one of `INVALID` if it has anything unknown."""
        if self._is_plain:
            return self._decode(data)
        data = self._with_own_names(data)
        arguments = decode_with(self._decoder, data)
        for name, value in split_map(data).items():
            codec = self._special.get(name)
            if codec is not None and codec.has_records:
                codec.check_fields(bytes(value), getattr(arguments, name))
        return arguments

    def _with_own_names(self, data: bytes | Raw) -> bytes:
        return bytes(data) if self._renaming is None else self._renaming.from_stored(bytes(data))

    def is_known(self, data: bytes | Raw, version: int) -> bool:
        """Whether classic code of this version has every parameter and field in these arguments."""
        for name, value in split_map(self._with_own_names(data)).items():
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
            data = self.result.checked(value)
        except INVALID as error:
            raise MisuseError(
                f"{self._name} returned {shown(value)}, which does not fit its return type "
                f"({error}): correct the value or the annotation"
            ) from error
        return data if self._result_renaming is None else self._result_renaming.to_stored(data)


def _has_containers(annotation: Any) -> bool:
    """Whether a small value of this type can have a huge encoding, as `[text] * n` does."""
    kinds = [origin_of(plain_type(part)) for part in parts_of(annotation)]
    classes: list[Any] = [it for it in kinds if isinstance(it, type) and it not in _SCALARS]
    return any(is_model_class(cls) or issubclass(cls, Sized) for cls in classes)


def _scalars_of(annotation: Any) -> list[type]:
    """Return the types whose values all fit an annotation, and so need no check."""
    members = get_args(annotation) if isinstance(annotation, UnionType) else (annotation,)
    return [member for member in members if member in _SCALARS]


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
    if type(parameter.default) in _SCALARS:
        return parameter.name, annotation, parameter.default
    own_copy = partial(deepcopy, parameter.default)  # calls must not share a mutable default
    return parameter.name, annotation, msgspec.field(default_factory=own_copy)


def _versions_used_by(value: Any) -> Iterator[int]:
    values = [value]
    for each in values:  # grows during the loop
        kind: Any = each.__class__
        if issubclass(kind, Struct):
            values += asdict(each).values()
            for field in msgspec.structs.fields(kind):
                if since_in(field.type) > 1 and getattr(each, field.name) != _default_of(field):
                    yield since_in(field.type)
        elif issubclass(kind, dict):
            values += [*each.keys(), *each.values()]
        elif hints := field_hints(kind):
            values += [getattr(each, name, None) for name in hints]
        elif hasattr(kind, "__len__") and not issubclass(kind, str | bytes | bytearray):
            values += each


def _default_of(field: msgspec.structs.FieldInfo) -> object:
    return field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
