"""How long a written key lives, as the arguments of the write describe it."""

from typing import Final, NamedTuple

from paxos.errors import MisuseError
from paxos.state_machine._types.durations import milliseconds


class Lifetime(NamedTuple):
    """The checked `ttl`, `keep_ttl` and `ephemeral` arguments of a write."""

    ttl: int = 0
    """The TTL in milliseconds, or 0 without one."""

    keeps_ttl: bool = False
    is_ephemeral: bool = False


PERMANENT: Final = Lifetime()


def lifetime_of(
    ttl: object, holding: object = None, *, ephemeral: bool = False, keep_ttl: bool = False
) -> Lifetime:
    """Check the arguments of a write. Raises `MisuseError` if they contradict each other."""
    if ephemeral:
        holding = None if holding is False else holding
        for name, value in (("holding", holding), ("ttl", ttl), ("keep_ttl", keep_ttl or None)):
            if value is not None:
                raise MisuseError(f"pass `ephemeral` or `{name}`, but not both")
        return Lifetime(is_ephemeral=True)
    if ttl is not None:
        return Lifetime(milliseconds("ttl", ttl), keep_ttl)
    return Lifetime(keeps_ttl=True) if keep_ttl else PERMANENT
