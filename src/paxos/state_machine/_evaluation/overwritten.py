"""Notices that `__post_init__`, which runs at each read, would discard a command's change."""

from collections.abc import Callable, Iterable
from copy import copy
from typing import Any

from msgspec import Struct
from msgspec.structs import force_setattr

from paxos.errors import MisuseError


def assigned_attributes(cls: type) -> set[str]:
    """Return the names that the methods of a class assign to `self`."""
    return {name for base in cls.__mro__ for name in vars(base).get("__static_attributes__", ())}


def check_not_overwritten(
    composite: Any,
    post_init: Callable[[Any], object],
    names: Iterable[str],
    was_changed: Callable[[str], bool],
) -> None:
    """Raise `MisuseError` if `post_init` replaces one of these fields, although it was changed.

    It may derive a field that the command has left alone, or normalize one, as `lower` does.
    """
    reread = _after(post_init, composite, {})
    if reread is None:  # storing it will report the error
        return
    for name in names:
        value = getattr(reread, name)
        if _is_equal(value, getattr(composite, name)) or not was_changed(name):
            continue
        probe = _after(post_init, composite, {name: object()})
        if probe is not None and _is_equal(getattr(probe, name), value):
            raise MisuseError(
                f"{type(composite).__name__}.{name} is set again at each read, by "
                f"`{getattr(post_init, '__name__', '__post_init__')}`, so this change would be "
                "lost: give the field a default, or set it where the record is created"
            )


def _after(post_init: Callable[[Any], object], composite: Any, fields: dict[str, object]) -> Any:
    """Return a copy with these fields on which `post_init` has run, or None if that fails."""
    duplicate = copy(composite)
    assign = force_setattr if isinstance(composite, Struct) else object.__setattr__
    for name, value in fields.items():
        assign(duplicate, name, value)
    try:
        post_init(duplicate)
    except Exception:  # noqa: BLE001 - the user's code can raise anything
        return None
    return duplicate


def _is_equal(one: object, other: object) -> bool:
    return one is other or (one == other) is True
