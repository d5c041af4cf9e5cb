"""Decides whether a key that is not found is really missing.

Nodes compare keys as bytes. If the class of the keys has other fields than the stored ones, or its
`==` ignores some, an equal key may be stored in another form.
"""

from collections.abc import Iterable
from dataclasses import is_dataclass
from inspect import isfunction
from typing import Any, Final

from msgspec import UNSET

from paxos.errors import MisuseError
from paxos.objects._values.stored_coder import StoredCoder
from paxos.state_machine._types import encoded
from paxos.state_machine._types.composites import Composite
from paxos.state_machine._types.layouts import name_of

_REMEDY: Final = "read the entries with `copy`, and write them to a new object"


def why_keys_are_missed(coder: StoredCoder[Any], samples: Iterable[bytes]) -> str:
    """Return why a lookup could miss an equal key, given some stored ones, or ""."""
    for composite in (each.composite for each in coder.type.composites):
        if _may_ignore_fields(composite):
            cls = composite.cls
            return (
                f"keys are compared by all their fields, but {cls.__name__} has its own `__eq__` "
                f"or a field that is not compared. Use a key class without that: {_REMEDY}"
            )
    if all(_has_current_fields(coder, sample) for sample in samples):
        return ""
    return (
        f"its keys were stored with other fields than {coder.kind} has now, so an equal key may "
        f"not be found. Undo the change of the class, or {_REMEDY}"
    )


def _may_ignore_fields(composite: Composite) -> bool:
    method: Any = composite.cls.__eq__
    is_custom = isfunction(method) and not (method.__module__ or "").startswith("pydantic.")
    return is_custom and not composite.compares_fields


def _has_current_fields(coder: StoredCoder[Any], stored: bytes) -> bool:
    for declared, missing, _ in coder.codec.differences(stored):
        # A decoded dataclass takes a missing default from its class, and is encoded without it.
        defaults = [getattr(declared.cls, name_of(slot), None) for slot in missing]
        if is_dataclass(declared.cls) and any(default is not UNSET for default in defaults):
            return False
    try:
        key = coder.decode(stored)
        if coder.is_encoding_of(stored, key):
            return True
        given = coder.encode(key, to_store=False, is_key=True)
    except MisuseError:  # it may only have a value that this code lacks, such as an enum member
        return not coder.codec.differences(stored)
    return _form_of(stored) in (_form_of(given), _form_of(coder.canonical(given)))


def _form_of(data: bytes) -> set[tuple[bytes, ...] | int]:
    """Return the field names of each map in an encoded value, and the length of each array."""
    form = set[tuple[bytes, ...] | int]()
    parts = [data]
    for part in parts:  # grows during the loop
        if encoded.is_map(part):
            entries = dict(encoded.entries_of(part))
            form.add(tuple(entries))
            parts += entries.values()
        elif encoded.is_array(part):
            form.add(encoded.length_of(part))
            parts += encoded.items_of(part)
    return form
