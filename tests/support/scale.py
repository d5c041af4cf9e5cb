"""Measure the work of the objects in lines of Python, which do not depend on the host."""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from paxos.objects._machine.machine import Objects

SIMULATED_DISK = {"paxos.proof.sim.disk_state", "paxos.proof.sim.simulated_disk"}
"""It models hardware sector by sector, so preallocating a file takes it thousands of lines."""


@contextmanager
def counting(*skipped: Any) -> Iterator[list[int]]:
    """Count the lines of each step of the event loop, except steps that run these functions."""
    steps, before = [0], sys.gettrace()
    codes, is_skipped = {function.__code__ for function in skipped}, False

    def trace(frame: Any, event: str, _: object) -> Any:
        nonlocal is_skipped
        if frame.f_globals.get("__name__") in SIMULATED_DISK:
            return None
        if event == "call" and frame.f_code is asyncio.Handle._run.__code__:
            steps.append(0)
            is_skipped = False
        is_skipped = is_skipped or frame.f_code in codes
        steps[-1] = 0 if is_skipped else steps[-1] + 1
        return trace

    gc.disable()  # a collection would run the finalizers of earlier tests' objects in some step
    sys.settrace(trace)
    try:
        yield steps
    finally:
        sys.settrace(before)
        gc.enable()


def newest() -> Objects:
    objects = Objects()
    objects.active_version = Objects.version
    return objects
