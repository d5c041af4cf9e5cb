"""The name of a type, which a shared object stores and its clients compare. A stored format.

Constraints and fields are omitted, so that they can change.
"""

from paxos.state_machine._types.builtin_types import FROZEN_DICT
from paxos.state_machine._types.codecs import check_has_schema
from paxos.state_machine._types.descriptions import (
    AnyType,
    ChoiceType,
    CollectionType,
    CompositeType,
    MappingType,
    ScalarType,
    TupleType,
    Type,
    UnionType,
)
from paxos.state_machine._types.stored_as import stored_name


def name_of_type(declared: Type, enclosing: tuple[Type, ...] = ()) -> str:
    """Return the name. A deque counts as a list, and a `Counter` or the like as a dict."""
    check_has_schema(declared)  # a field may have such a class, as long as it is never set
    if declared in enclosing:  # a recursive alias
        return "Any"
    if isinstance(declared, CompositeType):
        return stored_name(declared.composite.cls)
    parts = [name_of_type(part, (*enclosing, declared)) for part in declared.parts]
    match declared:
        case UnionType():
            return _union(set(parts))
        case MappingType() if declared.cls is FROZEN_DICT:
            return "frozendict"
        case MappingType():
            return f"dict[{', '.join(parts)}]"
        case TupleType():
            return f"tuple[{', '.join(parts)}]"
        case CollectionType() if declared.cls is tuple:
            return f"tuple[{parts[0]}, ...]"
        case CollectionType():
            return f"{declared.cls.__name__.replace('deque', 'list')}[{parts[0]}]"
        case _:
            return _without_parts(declared)


def _without_parts(declared: Type) -> str:
    match declared:
        case ChoiceType() if not declared.is_enum:
            return _union({type(choice).__name__ for choice in declared.choices})
        case AnyType() if declared.cls is object:
            return "Any"
        case ScalarType() if declared.form == "nil":
            return "None"
        case ScalarType() | AnyType():
            return str(declared.cls.__name__.lower())
        case _:
            return stored_name(declared.cls)


def _union(names: set[str]) -> str:
    """Name a union, with its members in alphabetical order, and None last."""
    return " | ".join(sorted(names, key=lambda name: (name == "None", name)))
