"""Logging for `paxos node`: plain text, or JSON for log collectors."""

import json
import logging
import sys
from datetime import UTC, datetime
from types import TracebackType
from typing import Any

from paxos.cli.output import Output
from paxos.cli.terminal import PrintableFormatter

log = logging.getLogger("paxos.node")


class JSONLines(logging.Formatter):
    """Formats each record as a single-line JSON object."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the record as JSON, with any traceback as a string field."""
        line = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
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


def begin_log(form: str) -> None:
    """Send all log records to standard error, in this format: "text" or "json"."""
    handler = logging.StreamHandler(sys.stderr)
    if form == "json":
        handler.setFormatter(JSONLines())
        sys.excepthook = _log_crash
    else:
        handler.setFormatter(PrintableFormatter("%(asctime)s %(levelname)s %(message)s"))
    logging.basicConfig(level=logging.INFO, handlers=[handler])


def _log_crash(
    _type: type[BaseException], error: BaseException, _traceback: TracebackType | None
) -> None:
    log.critical("this node stopped because of an internal error", exc_info=error)
