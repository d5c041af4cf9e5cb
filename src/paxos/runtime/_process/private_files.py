"""Files that hold user data or secrets, and so are only for their owner."""

import os


def for_owner_only(path: str, flags: int) -> int:
    """An `opener` for `open`. Unlike a later `chmod`, it never lets another user open the file."""
    return os.open(path, flags, 0o600)
