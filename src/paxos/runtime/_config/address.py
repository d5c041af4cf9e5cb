"""Network addresses, as cluster files, URLs and member lists write them."""

import ipaddress
import logging
import re
import socket
from dataclasses import dataclass

from paxos.errors import MisuseError
from paxos.runtime._config.typos import typo_in_address

_HOST = re.compile(r"(?=.{1,253}$)[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*\.?")
_IPV6 = re.compile(r"[0-9A-Fa-f:.]{2,45}(%[A-Za-z0-9_.-]{1,32})?")
_LIKE_IPV4 = re.compile(r"[0-9]+(\.[0-9]+)+\.?")
_NODE_NAME = re.compile(r"@[A-Za-z0-9_.-]{1,64}")
_PORT = re.compile(r"[0-9]{1,5}")

log = logging.getLogger("paxos.runtime")


@dataclass(frozen=True, slots=True)
class Address:
    """A host and a TCP port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def ip(self) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
        """The host as an IP address, or None if it is a name."""
        try:
            return ipaddress.ip_address(self.host)
        except ValueError:
            return None

    @property
    def is_loopback(self) -> bool:
        """Whether the address is reachable only from this host."""
        if self.ip is not None:
            return self.ip.is_loopback
        return self.host.lower() in {"localhost", "localhost."}

    @classmethod
    def parse(cls, text: str) -> Address:
        """Parse `host:port`. An IPv6 host must be in brackets.

        A host name may end with a dot, which stops the resolver from appending a search domain.
        On a `MessageNetwork`, the address of node A is `@A`.

        Raises:
            MisuseError: The text is not a valid address.
        """
        if _NODE_NAME.fullmatch(text):
            return NodeName(text.removeprefix("@"))
        host, _, port = text.rpartition(":")
        host_pattern = _HOST
        if host.startswith("[") and host.endswith("]"):
            host = host[1:-1]
            host_pattern = _IPV6
        is_port_valid = _PORT.fullmatch(port) and 0 < int(port) < 65536
        if not host_pattern.fullmatch(host) or not is_port_valid:
            raise _invalid_address(text)
        return cls(host, int(port))

    @classmethod
    def written(cls, text: str) -> Address:
        """Parse user input like `parse`, but also reject invalid IPv4 hosts such as 10.0.0.256.

        It also rejects `@A`, which is no TCP address.
        `parse` must accept such hosts, because a stored log may list them.

        The resolver reads 010 as octal, and 10.1.2 as 10.1.0.2. Such hosts get a warning, not an
        error, because a running cluster may use them.
        """
        address = cls.parse(text)
        if isinstance(address, NodeName):
            raise _invalid_address(text)
        try:
            resolved = socket.inet_ntoa(socket.inet_aton(address.host))
        except OSError:
            if _LIKE_IPV4.fullmatch(address.host):
                raise _invalid_address(text) from None
            return address
        unpadded = [part.lstrip("0") or "0" for part in address.host.split(".")]
        if resolved != ".".join(unpadded):
            log.warning(
                "the address %s means the host %s: use four decimal numbers without leading zeros",
                address,
                resolved,
            )
        return address


@dataclass(frozen=True, slots=True)
class NodeName(Address):
    """The address of a node on a `MessageNetwork`. `host` is its ID."""

    port: int = 0

    def __str__(self) -> str:
        return f"@{self.host}"

    @property
    def ip(self) -> None:
        """None, even if the ID looks like an IP address."""
        return None


def _invalid_address(text: str) -> MisuseError:
    return MisuseError(
        f"{text!r} is not an address: write host:port, such as 127.0.0.1:7000 or [::1]:7000"
        f"{typo_in_address(text)}"
    )
