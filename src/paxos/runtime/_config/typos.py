"""Explains why a path, URL or address that a person has typed does not work.

A shell removes quotes and expands variables, but `docker run --env-file`, systemd and crontabs do
so only in part. The leftovers are easy to overlook, so an error has to point them out.
"""

import re
from typing import Final

MAX_CHARACTERS: Final = 1000
"""How much of a text is examined. Some of the patterns take quadratic time."""

QUOTES: Final = "\"'`\u2018\u2019\u201c\u201d"

_IN_ANY_TEXT: Final = (
    (r"\r", "it contains a carriage return, as from a file with Windows line endings"),
    (rf"^\s*[{QUOTES}]|[{QUOTES}]\s*$", "the quotes are part of the value"),
    (r"^\s|\s$", "it begins or ends with whitespace"),
    (r"[\u00a0\u200b-\u200f\u2060\ufeff]", "it contains an invisible character"),
    (r"\s#", "the comment is part of the value"),
    (r"\$[{(A-Za-z_]", "it contains a variable that was not expanded"),
    (r"^~", "the ~ was not expanded"),
)

_IN_AN_ADDRESS: Final = (
    (r"^$", "it is empty"),
    (r"://", "an address has no scheme"),
    (r"@", "an address has no user name or password"),
    (r"[,;\s]", "it contains a separator"),
    (r"/", "an address has no path"),
    (r"^[^[]*:.*:", "an IPv6 host needs brackets"),
    (r"^:", "the host is missing"),
    (r"^[^:]*$|[]:]$", "the port is missing"),
)

_IN_A_URL: Final = (
    (r"(?i)^(?!paxos://)", "it must begin with paxos://"),
    (r"://.*://", "only the first address has paxos://"),
    (r"://[^/]*/?(\?|$)", "the name of the cluster is missing"),
    (r":///", "the addresses are missing"),
    (r"#", "a # must be written as %23"),
    (r"://[^/]*/[^/?]*/[^?]", "the name of the cluster comes once, after the last address"),
)


def typo_in(text: str) -> str:
    """Return a likely mistake as a remark in parentheses, to append to a message, or ""."""
    return _first_match(text, _IN_ANY_TEXT)


def typo_in_address(text: str) -> str:
    """Like `typo_in`, for an invalid `host:port`."""
    return typo_in(text) or _first_match(text, _IN_AN_ADDRESS)


def typo_in_url(text: str) -> str:
    """Like `typo_in`, for an invalid cluster URL."""
    return typo_in(text) or _first_match(text, _IN_A_URL)


def _first_match(text: str, mistakes: tuple[tuple[str, str], ...]) -> str:
    for pattern, explanation in mistakes:
        if re.search(pattern, text[:MAX_CHARACTERS]):
            return f" ({explanation})"
    return ""
