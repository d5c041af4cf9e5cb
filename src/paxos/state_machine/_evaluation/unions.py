"""The shapes of a place that can hold one of several types."""

from contextlib import suppress
from enum import Enum
from types import NoneType
from typing import Any, cast
from typing import Union as TypingUnion

from msgspec import ValidationError

from paxos.state_machine._evaluation.shapes import EnumShape, Seen, Shape, encode
from paxos.state_machine._tree.nodes import NIL, Node, entries_of, map_of
from paxos.state_machine._types.codecs import INVALID
from paxos.state_machine._types.equality import are_equal
from paxos.state_machine._types.reading import reading_order


class Union(Shape):
    """Types whose encodings differ, so that a value is stored just as its member stores it."""

    def __init__(self, place: str, members: list[Shape]) -> None:
        annotations = tuple(member.annotation for member in members)
        super().__init__(place, cast("Any", TypingUnion)[annotations], object)
        self.parts = sorted(members, key=lambda member: reading_order(member.kind))
        has_enum = any(isinstance(member, EnumShape) for member in members)
        self._may_overlap = has_enum and sum(it.kind is not NoneType for it in members) > 1
        self._by_class: dict[type, list[Shape]] = {}
        for member in self.parts:
            self._by_class.setdefault(member.kind, []).append(member)

    def of_value(self, value: object) -> Shape:
        candidates = self._by_class.get(value.__class__)
        if candidates is None:
            related = [member for member in self.parts if _is_instance(value, member.kind)]
            candidates = related or [member for member in self.parts if member.kind is not NoneType]
        for member in candidates[:-1]:
            with suppress(*INVALID):
                member.decode(member.encode(value))
                return member
        return candidates[-1]

    def of_node(self, node: Node) -> Shape:
        return next((member for member in self.parts if member.may_be(node)), self)

    def _encode(self, value: Any) -> bytes:
        data = self.of_value(value).encode(value)
        may_overlap = self._may_overlap and isinstance(value, Enum | str | int)
        if may_overlap and not are_equal(self._decode(data), value):
            raise self.misfit(value, "another member of the union has the same stored value")
        return data

    def _decode(self, data: bytes) -> Any:
        if data == NIL and NoneType in self._by_class:
            return None
        problems: list[str] = []
        for member in self.parts:
            try:
                return member.decode(data)
            except INVALID as error:
                if member.kind is not NoneType:
                    problems.append(str(error))
        raise ValidationError("; ".join(problems))

    def inspect(self, value: Any, seen: Seen) -> None:
        self.of_value(value).inspect(value, seen)


class LabeledUnion(Union):
    """Types that could be mistaken for each other, such as two Pydantic models.

    None is stored as nil, and any other value as a map with one entry, from its type's label.
    """

    is_native = False
    is_exact = False

    def __init__(self, place: str, members: dict[str, Shape]) -> None:
        super().__init__(place, list(members.values()))
        self._members = {encode(label): member for label, member in members.items()}
        self._labels = {member: label for label, member in self._members.items()}

    def of_node(self, node: Node) -> Shape:
        return self

    def _encode(self, value: Any) -> bytes:
        member = self.of_value(value)
        if member.kind is NoneType:
            return NIL
        return map_of({self._labels[member]: member.encode(value)})

    def _decode(self, data: bytes) -> Any:
        if data == NIL:
            return None
        ((label, value),) = entries_of(data).items()
        if label not in self._members:
            raise ValidationError(f"{self.place} holds a type that this code lacks")
        return self._members[label].decode(value)


def _is_instance(value: object, kind: object) -> bool:
    return isinstance(kind, type) and isinstance(value, kind)
