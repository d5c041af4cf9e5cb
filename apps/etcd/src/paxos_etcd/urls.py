"""Lists of URLs, as etcd's flags take them."""

import re
from typing import NamedTuple

from paxos import MisuseError
from paxos.runtime import Address

URL = re.compile(r"(?:(?P<scheme>https?)://)?(?P<address>[^/@]+)/*", re.IGNORECASE)


class Url(NamedTuple):
    """A scheme, a host and a port."""

    scheme: str
    address: Address

    def __str__(self) -> str:
        return f"{self.scheme}://{self.address}"

    @property
    def has_tls(self) -> bool:
        """Whether the scheme is https."""
        return self.scheme == "https"


def parse_urls(text: str, source: str, default_scheme: str = "") -> list[Url]:
    """Parse a comma-separated list. `source` names the flag in errors."""
    urls: list[Url] = []
    for item in text.split(","):
        problem = f"{item!r} in {source} is not a URL like http://10.0.0.1:2379"
        match = URL.fullmatch(item.strip())
        if match is None:
            raise MisuseError(problem)
        scheme = match["scheme"] or default_scheme
        if not scheme:
            raise MisuseError(problem)
        try:
            address = Address.written(match["address"])
        except MisuseError as error:
            raise MisuseError(problem) from error
        urls.append(Url(scheme.lower(), address))
    return urls


def is_wildcard(address: Address) -> bool:
    """Return whether an address stands for all interfaces, so that nobody can connect to it."""
    return address.ip is not None and address.ip.is_unspecified
