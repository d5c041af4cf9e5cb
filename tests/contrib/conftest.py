"""The cluster fixtures of the runtime tests, under shorter names."""

from __future__ import annotations

from runtime.conftest import log_of_one as one
from runtime.conftest import log_of_three as three

__all__ = ["one", "three"]
