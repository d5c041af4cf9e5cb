"""The seam between the runtime and a network other than TCP.

The runtime reaches other nodes only through `dial.connect` and `listen.listen`. Both use TCP,
unless `Cluster.network` is set. Everything above them sees asyncio transports either way.
"""

import asyncio
from collections.abc import Callable
from typing import Final, Protocol

from paxos.runtime._config.address import Address

IN_PROCESS: Final = "paxos_in_process"
"""The extra info of a transport that bypasses the network."""

SENDER: Final = "paxos_sender"
"""The key of `get_extra_info` for the other side's name, if the network vouches for one."""

STREAM_IDS: Final = "paxos_stream_ids"
"""The key of `get_extra_info` for what identifies a connection without addresses, at both ends."""

WRITE_FROM_THREAD: Final = "paxos_write_from_thread"
"""The key of `get_extra_info` for a function that writes while the event loop is blocked."""


class Listening(Protocol):
    """Accepts connections until it is closed."""

    def close(self) -> None:
        """Stop accepting connections. Those that are open stay open."""


class Network(Protocol):
    """Opens and accepts ordered byte streams."""

    def check(self, *, has_tls: bool) -> None:
        """Raise `MisuseError` if a node or client in this process cannot use the network."""

    async def connect[P: asyncio.BaseProtocol](
        self, make: Callable[[], P], address: Address, *, fail_fast: bool, timeout: float
    ) -> tuple[asyncio.Transport, P]:
        """Connect a protocol. Raises `OSError`, also after `timeout` seconds.

        With `fail_fast`, the caller would rather try another node than wait for a silent one.
        """
        ...

    async def listen(self, make: Callable[[], asyncio.BaseProtocol], address: Address) -> Listening:
        """Give each connection to this address a protocol. Raises `OSError` or `MisuseError`."""
        ...
