"""Says what to write instead of a type that a typed machine refuses."""

from collections import Counter, OrderedDict, abc, defaultdict, deque
from functools import partial
from types import NoneType, UnionType
from typing import Any, Final, Literal, Union, get_args, get_type_hints

from paxos.state_machine._types.annotations import origin_of, plain_type

_CONCRETE_TYPE: Final = (
    "Any and custom classes have no schema: use a concrete type, such as `dict[str, int]`, "
    "`int | str` or a dataclass. For free-form data, use `bytes` with `msgspec.json.encode(value)`"
)

_SET: Final = (
    "a set has no order, so processes loop over it differently. Use `dict[{0}, None]`, which keeps "
    "the order of insertion, with `items[item] = None` for `add`, or a sorted `list[{0}]`"
)

_CONTAINERS: Final[dict[object, str]] = {
    set: _SET,
    frozenset: _SET,
    abc.Set: _SET,
    abc.MutableSet: _SET,
    deque: "a deque cannot be encoded. Use `list[{0}]`, with `pop(0)` for `popleft()`",
    defaultdict: (
        "a defaultdict cannot be encoded. Use `dict[{0}, {1}]`, with `setdefault(key, default)` in "
        "commands and `get(key, default)` in queries"
    ),
    Counter: (
        "a Counter cannot be encoded. Use `dict[{0}, int]`, with "
        "`counts[key] = counts.get(key, 0) + 1`"
    ),
    OrderedDict: (
        "an OrderedDict cannot be encoded. Use `dict[{0}, {1}]`, with "
        "`items[key] = items.pop(key)` for `move_to_end`"
    ),
}
"""The advice for each container. The placeholders are its type arguments."""


def replacement_in(annotation: Any) -> str:
    """Return the advice for the outermost refused type in an annotation."""
    annotations = [annotation]
    for current in annotations:  # grows during the loop
        plain = plain_type(current)
        cls = origin_of(plain)
        if isinstance(cls, type) and cls in _CONTAINERS:
            return _CONTAINERS[cls].format(*map(_source_of, get_args(plain)), "...", "...")
        if hasattr(cls, "model_fields"):
            return _for_pydantic(cls)
        inner = [*get_args(plain), *_field_types(cls)]
        annotations += [item for item in inner if item not in annotations]
    return _CONCRETE_TYPE


def _for_pydantic(model: Any) -> str:
    lines = [
        (
            f"{model.__name__} is a Pydantic model, whose validation can differ between nodes. "
            "Validate in the caller, and convert the result with "
            f"`msgspec.convert(model.model_dump(), {model.__name__}Record)` to a dataclass:"
        ),
        "",
        "    @dataclass",
        f"    class {model.__name__}Record:",
    ]
    for name, field in model.model_fields.items():
        lines.append(f"        {name}: {_source_of(field.annotation)}")
    return "\n".join(lines)


def _field_types(cls: Any) -> list[Any]:
    if not isinstance(cls, type):
        return []
    try:
        return [*get_type_hints(cls).values()]
    except NameError, TypeError:
        return []


def _source_of(annotation: Any, enclosing: tuple[object, ...] = ()) -> str:
    """Format a type as it is written in an annotation."""
    if annotation in enclosing:  # a recursive alias
        return repr(annotation)
    plain = plain_type(annotation)
    origin = origin_of(plain)
    if plain is NoneType:
        return "None"
    if plain is Ellipsis:
        return "..."
    format_argument = (
        repr if origin is Literal else partial(_source_of, enclosing=(*enclosing, annotation))
    )
    arguments = [format_argument(argument) for argument in get_args(plain)]
    if origin is Union or origin is UnionType:
        return " | ".join(arguments)
    name = getattr(origin, "__name__", repr(origin))
    return f"{name}[{', '.join(arguments)}]" if arguments else name
