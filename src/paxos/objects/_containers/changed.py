"""What the watch of a dict or a set yields."""

from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Changed[K, V]:
    """One change that `Dict.watch` or `Set.watch` reports.

    Attributes:
        key: The key of a dict, or the item of a set.
        value: The new value, which is True for a set. None if the key was removed.
        is_removed: Whether the key was removed, for a dict in which None can also be a value.
    """

    key: K
    value: V | None
    is_removed: bool = field(default=False, kw_only=True, compare=False, repr=False)
