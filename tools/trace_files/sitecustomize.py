"""Appends the path of each file that Python opens to the file that $TRACE_FILES names.

With this directory on $PYTHONPATH, every process loads it at startup, subprocesses included.
"""

import os
import sys
from pathlib import Path

_LOG = os.environ.get("TRACE_FILES", "")
_seen = {_LOG}


def _record(event: str, arguments: tuple[object, ...]) -> None:
    if event != "open" or not isinstance(arguments[0], str | Path):
        return
    path = str(arguments[0])
    if not os.path.isabs(path):  # noqa: PTH117 - pathlib is too slow for each `open` of a sweep
        path = os.path.join(os.getcwd(), path)  # noqa: PTH109, PTH118 - as above
    if path not in _seen:
        _seen.add(path)
        with open(_LOG, "ab", buffering=0) as log:  # noqa: PTH123 - as above
            log.write(os.fsencode(path) + b"\n")


if _LOG:
    sys.addaudithook(_record)
