"""Tells the user which line makes a call decode a large container whole."""

import logging
from sys import _getframe  # pyright: ignore[reportPrivateUsage] - Python documents it
from types import FrameType
from typing import Final

from paxos.state_machine._declarations.base import StateMachine
from paxos.state_machine._evaluation.shapes import Shape
from paxos.state_machine._tree.nodes import Node, is_smaller

log = logging.getLogger("paxos.runtime")

MIN_REPORTED_BYTES: Final = 16 << 10
"""A smaller container is decoded in about the time that any call takes."""


def report_decoding(shape: Shape, node: Node) -> None:
    """Log this once for each method and place."""
    frame = _frame_of_method()
    if frame is None:
        return
    code = frame.f_code
    method = code.co_qualname.partition(".<")[0]  # without its lambdas and generators
    if method in shape.decoded_by or is_smaller(node, MIN_REPORTED_BYTES):
        return
    shape.decoded_by.add(method)
    log.warning(
        "%s decodes all of %s, at %s:%s, so it slows down as that grows. If that matters, use only "
        "single items or short slices of a dict, list, deque or set there.",
        method,
        shape.place,
        code.co_filename,
        frame.f_lineno,
    )


def _frame_of_method() -> FrameType | None:
    """Return the innermost frame of a method of the user's class."""
    frame: FrameType | None = _getframe(1)
    while frame is not None:
        if issubclass(type(frame.f_locals.get("self")), StateMachine) and not is_in_library(frame):
            return frame
        frame = frame.f_back
    return None


def is_in_library(frame: FrameType) -> bool:
    """Whether a frame runs code that knows about views."""
    return str(frame.f_globals.get("__name__")).startswith("paxos.state_machine.")
