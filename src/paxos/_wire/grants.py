"""The rights that a token carries."""

import enum
from typing import Annotated, Final

from msgspec import Meta, Struct


class Role(enum.Enum):
    """What a token allows. Each role includes the ones before it."""

    READER = "reader"
    WRITER = "writer"
    ADMIN = "admin"

    def includes(self, other: Role) -> bool:
        """Whether this role may do everything that `other` may."""
        return _RANKS[self] >= _RANKS[other]


_RANKS: Final = {role: rank for rank, role in enumerate(Role)}


class Grant(Struct, frozen=True, array_like=True):
    """What a token says about its holder."""

    token_id: Annotated[str, Meta(max_length=64)]
    role: Role
