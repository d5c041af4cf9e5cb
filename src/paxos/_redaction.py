"""Keeps a token out of error messages, if it was given in place of something else."""

import re
from typing import Final

TOKEN_PREFIX: Final = "paxos_token_"  # noqa: S105 - the same in every token
"""The start of every token, by which secret scanners can find one too."""

_TOKEN: Final = re.compile(rf"{TOKEN_PREFIX}[A-Za-z0-9_-]{{64,}}")
"""No valid name of a cluster or node is this long."""

MISPLACED_TOKEN: Final = (
    "a token does not belong in a URL, a path or a command line, where it can end up in logs: "  # noqa: S105 - no secret
    "set $PAXOS_TOKEN"
)


def contains_token(text: str) -> bool:
    """Whether an error message that quotes this text would reveal a token."""
    return _TOKEN.search(text) is not None
