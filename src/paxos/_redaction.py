"""Keeps a token or a secret out of error messages, if it was given in place of something else."""

import re
from typing import Final

TOKEN_PREFIX: Final = "paxos_token_"  # noqa: S105 - the same in every token
"""The start of every token, by which secret scanners can find one too."""

SECRET_PREFIX: Final = "paxos_secret_"  # noqa: S105 - the same in every secret
"""The start of a secret from `paxos secret`."""

_CREDENTIAL: Final = re.compile(
    rf"{TOKEN_PREFIX}[A-Za-z0-9_-]{{64,}}|{SECRET_PREFIX}[A-Za-z0-9_-]{{43}}"
    r"|[?&]secret=|(?i:paxos):/+[^/?\s]*@"
)
"""No usual name of a cluster, node or file looks like this."""

MISPLACED_CREDENTIAL: Final = (
    "a secret or a token does not belong in a URL, a path or a command line, where it can end up "
    "in logs: set $PAXOS_TOKEN or $PAXOS_SECRET"
)


def contains_credential(text: str) -> bool:
    """Whether an error message that quotes this text would reveal a token or a secret."""
    return _CREDENTIAL.search(text) is not None
