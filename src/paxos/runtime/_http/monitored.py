"""The part of a `LogServer` that health checks and metrics read."""

from __future__ import annotations

from typing import Any, Protocol

from paxos.engine.rpc import LogStatus
from paxos.engine.stats import Stats
from paxos.log.log_node import LogNode
from paxos.messages import Identity
from paxos.runtime._driver.loop import AsyncioWorld


class Monitored(Protocol):
    """A running log node."""

    identity: Identity
    world: AsyncioWorld[Any, Any]

    @property
    def node(self) -> LogNode[bytes]: ...

    @property
    def stats(self) -> Stats: ...

    def status(self) -> LogStatus: ...

    def not_ready_reason(self) -> str: ...
