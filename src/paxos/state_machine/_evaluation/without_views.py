"""Replaces the views in a value that outlives its call."""

from collections.abc import Iterator
from copy import copy
from operator import is_
from typing import Any

from paxos.state_machine._evaluation.shapes import View
from paxos.state_machine._types.builtin_types import FROZEN_DICT
from paxos.state_machine._types.contents import SCALARS, Contents, class_of


def without_views(value: Any) -> Any:
    """Return a value with real containers in place of views. What has none is not copied."""
    kind: Any = class_of(value)
    if kind in SCALARS:
        return value
    if issubclass(kind, View):
        return without_views(value.copy())
    contents = Contents(value)
    plain = list(map(without_views, contents.inner()))
    if all(map(is_, plain, contents.items)):
        return value
    if tuple in kind.__mro__:
        return getattr(kind, "_make", kind)(plain)
    if kind is FROZEN_DICT:
        return kind(zip(contents.keys, plain, strict=True))
    contents.items = plain
    duplicate = copy(value)
    contents.write_to(duplicate)
    return duplicate


def views_in(value: object) -> Iterator[View]:
    """Yield the outermost views in a value."""
    visited: set[int] = set()
    pending = [value]
    for each in pending:  # grows during the loop
        if isinstance(each, View):
            yield each
        elif class_of(each) not in SCALARS and id(each) not in visited:
            visited.add(id(each))
            pending += Contents(each).inner()
