"""The pragmas of the connection that writes."""

from typing import Final

from paxos.state_machine._database.storage import JOURNAL_BYTES

_COMMON: Final = (
    "pragma journal_mode = wal",
    "pragma cache_size = -8192",
    f"pragma journal_size_limit = {JOURNAL_BYTES}",
    "pragma foreign_keys = on",
    "pragma recursive_triggers = off",
    "pragma trusted_schema = on",  # so that triggers may call the checked functions
    "pragma cell_size_check = on",
    "pragma checkpoint_fullfsync = on",
)

_DURABLE: Final = ("pragma synchronous = normal", "pragma wal_autocheckpoint = 4000")

_TEMPORARY: Final = ("pragma synchronous = off",)


def settings_for(*, is_durable: bool) -> tuple[str, ...]:
    """Return the statements that configure a new connection."""
    return (*_COMMON, *(_DURABLE if is_durable else _TEMPORARY))
