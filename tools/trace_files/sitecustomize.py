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
    path = str(Path(arguments[0]).absolute())
    if path not in _seen:
        _seen.add(path)
        with Path(_LOG).open("ab") as log:
            log.write(os.fsencode(path) + b"\n")


if _LOG:
    sys.addaudithook(_record)
