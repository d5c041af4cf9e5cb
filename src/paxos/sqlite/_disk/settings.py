"""The pragmas of the connection that writes."""

from typing import Final

from paxos.state_machine._database.storage import JOURNAL_BYTES

LIMIT_WAL: Final = f"pragma journal_size_limit = {JOURNAL_BYTES}"

_COMMON: Final = (
    "pragma journal_mode = wal",
    "pragma cache_size = -8192",
    LIMIT_WAL,
    "pragma foreign_keys = on",
    "pragma recursive_triggers = off",
    "pragma trusted_schema = on",  # so that triggers may call the checked functions
    "pragma cell_size_check = on",
    "pragma checkpoint_fullfsync = on",
)

_CLASSIC: Final = ("pragma synchronous = normal", "pragma wal_autocheckpoint = 0")
"""A commit neither syncs nor checkpoints: `sync` does both, away from the event loop."""

_WITH_RECORDS: Final = ("pragma synchronous = normal", "pragma wal_autocheckpoint = 4000")
"""With records, no commit runs on the event loop, so it may checkpoint."""

_TEMPORARY: Final = ("pragma synchronous = off",)


def settings_for(*, is_durable: bool, has_records: bool) -> tuple[str, ...]:
    """Return the statements that configure a new connection."""
    if not is_durable:
        return (*_COMMON, *_TEMPORARY)
    return (*_COMMON, *(_WITH_RECORDS if has_records else _CLASSIC))
