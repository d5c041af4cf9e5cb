"""Which descriptors of the library a forked child may have. The programs that fork share this."""

from pathlib import Path


def may_be_inherited(number):
    """Return whether this descriptor is an unlocked file that the log does not keep open.

    A node's threads open such files at any time, for example to read the memory usage from /proc.
    """
    path = Path(f"/proc/self/fd/{number}").readlink()
    is_locked = "lock:" in Path(f"/proc/self/fdinfo/{number}").read_text()
    is_in_log = path.name == "state" or path.name.startswith(("segment-", "snapshot-"))
    return path.is_absolute() and not is_locked and not is_in_log
