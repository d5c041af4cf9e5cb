"""Encodes the keys, values and jobs of shared objects, whose classes change between releases."""

from contextlib import suppress
from functools import lru_cache
from typing import Any

from msgspec import inspect

from paxos.codec._decision import UNREADABLE
from paxos.errors import MisuseError
from paxos.objects._values.decode_reasons import reason_of
from paxos.objects._values.limits import check_stored
from paxos.state_machine._errors import shown
from paxos.state_machine._types.layouts import OPAQUE, Difference, LayoutBuilder, name_of
from paxos.state_machine._types.serializers import Coder, encode_in_order


class StoredCoder[T](Coder[T]):
    """A coder that follows `StoredAs`, and never reads a default in place of a renamed field."""

    def __init__(self, annotation: Any) -> None:
        """Inspect the type. Raises `MisuseError` if it is not supported."""
        super().__init__(annotation)
        builder = LayoutBuilder()
        try:
            self.layout = builder.of_type(self.info) if self.has_records else OPAQUE
        except TypeError as error:
            raise MisuseError(f"objects cannot hold {shown(annotation)}: {error}") from error
        self.classes = frozenset[Any](record.cls for record in builder.records)
        """The classes of its records. Coders with the same ones know the same fields."""

        self.holds_none = self.is_optional or _is_any(self.info)
        """Whether None can be stored."""

        self._renames = any(record.needs_renaming for record in builder.records)
        if not self.classes:  # skip the methods below, on the path of most reads and writes
            vars(self).update(encode=super().encode, decode=super().decode)

    def encode(self, value: T, *, to_store: bool = True, is_key: bool = False) -> bytes:
        """Encode a value, with the stored names of its fields."""
        return self.with_stored_names(super().encode(value, to_store=to_store, is_key=is_key))

    def _check_limits(self, data: bytes, *, is_key: bool) -> None:
        check_stored(data, "key" if is_key else "value")

    def with_stored_names(self, data: bytes) -> bytes:
        """Convert a value that has been encoded with the names of its attributes."""
        return self.layout.renamed(data, is_stored=False) if self._renames else data

    def decode(self, data: bytes) -> T:
        """Decode a value. Raises `MisuseError` if its writer defined the type differently."""
        try:
            value = super().decode(self._with_own_names(data))
        except MisuseError:
            _check_renames(self.differences(data))  # if that is the cause, it has the remedy
            raise
        # Encoding is much faster than the check, but can exhaust an iterator in a model.
        if self.has_models or self._renames or not self.is_encoding_of(data, value):
            _check_renames(self._changes_in(data, value))
        return value

    def _reason_of(self, error: Exception) -> str:
        return reason_of(error)

    def _changes_in(self, data: bytes, value: T) -> list[Difference]:
        """Like `differences`, but without those that a model's own serializers make."""
        found = self.differences(data)
        if not self.has_models or not any(each.missing and each.unknown for each in found):
            return found
        own: list[Difference] = []
        with suppress(TypeError, OverflowError):  # a validator may set any value
            own = self.differences(self.with_stored_names(encode_in_order(value)))
        return [each for each in found if each not in own]

    def is_encoding_of(self, data: bytes, value: T) -> bool:
        """Whether `data` is exactly what this code would store for a decoded value."""
        with suppress(Exception):  # a `__post_init__` may set any value, or none
            return self.with_stored_names(encode_in_order(value)) == data
        return False

    def canonical(self, data: bytes) -> bytes:
        """Return the encoding that this encoded key shares with all equal keys."""
        if self.is_exact:
            return data
        return self.with_stored_names(super().canonical(self._with_own_names(data)))

    def differences(self, data: bytes) -> list[Difference]:
        """Return the records in stored data that lack a field, or have an unknown one."""
        with suppress(IndexError, *UNREADABLE):  # the decoder reports malformed data
            return list(self.layout.differences(data))
        return []

    def has_unknown_fields(self, data: bytes) -> bool:
        """Whether stored data has a field that this code would not write back."""
        return any(each.unknown for each in self.differences(data))

    def _with_own_names(self, data: bytes) -> bytes:
        if self._renames:
            with suppress(IndexError, *UNREADABLE):  # the decoder reports malformed data
                return self.layout.renamed(data, is_stored=True)
        return data


def _is_any(info: inspect.Type) -> bool:
    if isinstance(info, inspect.Metadata):
        return _is_any(info.type)
    if isinstance(info, inspect.UnionType):
        return any(map(_is_any, info.types))
    return isinstance(info, inspect.AnyType)


def _check_renames(differences: list[Difference]) -> None:
    for record, missing, unknown in differences:
        undeclared = [slot for slot in unknown if slot not in record.removed]
        if missing and undeclared and not record.keeps_unknown:
            old = name_of(undeclared[0])
            raise UndeclaredChangeError(
                f"a stored {record.cls.__name__} lacks the field {name_of(missing[0])!r}, and "
                f"has the unknown field {old!r}. If it was renamed, declare the new one as "
                f"`Annotated[..., StoredAs({old!r})]`. If it was removed, add "
                f"`__paxos_removed__ = ({old!r},)` to the class"
            ) from None


class UndeclaredChangeError(MisuseError):
    """A stored record both lacks a field and has an unknown one, as after a rename."""


_coder_for_class = lru_cache(maxsize=256)(StoredCoder[Any])


def stored_coder_for(annotation: Any) -> StoredCoder[Any]:
    """Like `coder_for`, return the coder for a type, from a cache if the type is a class."""
    return _coder_for_class(annotation) if isinstance(annotation, type) else StoredCoder(annotation)
