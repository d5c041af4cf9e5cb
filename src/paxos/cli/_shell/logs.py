"""Logging for `paxos node`: plain text, or JSON for log collectors."""

import json
import logging
import sys
from collections.abc import Generator
from contextlib import contextmanager
from datetime import UTC, datetime
from types import TracebackType
from typing import Any

from paxos._printable import EscapedMessage
from paxos.cli._shell.output import LineOutput, Output
from paxos.cli._shell.terminal import PrintableFormatter
from paxos.runtime._process.background_output import finish_output, write_output_in_background

log = logging.getLogger("paxos.node")


class JSONLines(logging.Formatter):
    """Formats each record as a single-line JSON object."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the record as JSON, with any traceback as a string field."""
        message = record.msg.original if type(record.msg) is EscapedMessage else record.getMessage()
        line = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": message,
        }
        if record.exc_info:
            line["traceback"] = self.formatException(record.exc_info)
        return json.dumps(line)


class LoggedOutput(Output):
    """Redirects a command's output to the log."""

    def __init__(self, level: int) -> None:
        super().__init__(quiet=True)
        self._level = level

    def print(self, *objects: Any, **_: Any) -> None:
        """Log these objects as one line."""
        log.log(self._level, "%s", " ".join(map(str, objects)))


@contextmanager
def node_output(form: str) -> Generator[Output]:
    """Keep the reader of the output from blocking the node. Yield where its last error goes."""
    write_output_in_background(_formatter(form))
    try:
        yield LoggedOutput(logging.ERROR) if form == "json" else LineOutput(stderr=True)
    finally:
        finish_output()  # a `multiprocessing` worker runs no exit handlers


def _formatter(form: str) -> logging.Formatter:
    if form == "json":
        return JSONLines()
    return PrintableFormatter("%(asctime)s %(levelname)s %(message)s")


def begin_log(form: str) -> None:
    """Send all log records to standard error, in this format: "text" or "json"."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(_formatter(form))
    if form == "json":
        sys.excepthook = _log_crash
    logging.basicConfig(level=logging.INFO, handlers=[handler])


def _log_crash(
    _type: type[BaseException], error: BaseException, _traceback: TracebackType | None
) -> None:
    log.critical("this node stopped because of an internal error", exc_info=error)
