"""Migrations that no node could complete, although the log has their scripts.

Up to 0.11.0, the way out was a line `-- rejects CHECKSUM` in the corrected script. Nodes then took
the entry for refused, and every later replay must do the same.
"""

from collections.abc import Iterable
from hashlib import blake2b


def is_rejected(logged: Iterable[str], own: Iterable[str]) -> bool:
    """Whether one of this code's scripts rejects the logged one of the same version."""
    for logged_script, own_script in zip(logged, own, strict=False):
        checksum = blake2b(logged_script.encode(), digest_size=16).hexdigest()
        if f"-- rejects {checksum}" in own_script:
            return True
    return False
