"""The cluster fixtures of the runtime tests, under shorter names, and those of a shared node."""

from __future__ import annotations

from objects.shared_node import node, released_lock, shared_node
from runtime.conftest import log_of_one as one
from runtime.conftest import log_of_three as three

__all__ = ["node", "one", "released_lock", "shared_node", "three"]
