"""Sizes with a unit, as the cluster file accepts them."""

import re
from decimal import Decimal
from typing import Final

SIZE_HINT: Final = 'Write a whole number of bytes, or a size in quotes, such as "512MiB" or "1GB"'

_SIZE: Final = re.compile(r"([0-9]{1,20}(?:\.[0-9]{1,20})?) ?([A-Za-z]{0,3})")


def _units() -> dict[str, int]:
    units = {"": 1, "B": 1, "b": 1}
    for power, letter in enumerate("KMGT", start=1):
        decimal = 1000**power
        binary = 1024**power
        for prefix in (letter, letter.lower()):
            for suffix in ("B", "b"):
                units[prefix + suffix] = decimal
            for suffix in ("i", "iB", "ib"):
                units[prefix + suffix] = binary
        units[letter] = decimal  # as in Kubernetes
        units[letter.lower()] = binary  # as in Docker
    return units


_UNITS: Final = _units()


def parse_size(text: str) -> int | None:
    """Return the bytes of a size such as "512MiB", or None if the text is not one."""
    match = _SIZE.fullmatch(text.strip())
    if match is None or match[2] not in _UNITS:
        return None
    size = Decimal(match[1]) * _UNITS[match[2]]
    if size < 1 and size != 0:  # rounding it to 0 would turn a limit off
        return None
    return int(size)
