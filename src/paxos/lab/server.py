"""Serves the lab on the loopback interface.

The server is stateless, and serves a fixed set of files. It checks the Origin and Host headers,
which blocks cross-site requests and DNS rebinding.
"""

import sys
from collections.abc import Callable
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib.resources import files
from threading import Lock
from typing import cast

import msgspec

from paxos.lab.play import answer
from paxos.proof.scenario.diagram.picture import stylesheet

HOST = "127.0.0.1"
MAX_BYTES = 8 << 20
"""The size limit of a request. A long packed run fits easily."""

KINDS = {
    "index.html": "text/html",
    "style.css": "text/css",
    "picture.css": "text/css",
    "workbench.css": "text/css",
    "lab.js": "text/javascript",
    "motion.js": "text/javascript",
    "python.js": "text/javascript",
    "icon.svg": "image/svg+xml",
}
"""The files of the page, with their MIME types."""

_one_at_a_time = Lock()


def page_file(name: str) -> bytes:
    """Return one of the files in `KINDS`."""
    if name == "picture.css":
        return stylesheet().encode()
    return (files("paxos.lab") / "page" / name).read_bytes()


class LabServer(ThreadingHTTPServer):
    """The lab's HTTP server. Port 0 selects a free port."""

    daemon_threads = True
    allow_reuse_address = sys.platform != "win32"  # there, two labs would share one port

    def __init__(self, port: int) -> None:
        """Listen on this machine. Raises `OSError` if the port is taken."""
        super().__init__((HOST, port), _Handler)
        self.origin = f"http://{HOST}:{self.server_address[1]}"
        self.on_click: Callable[[bytes], str] = answer
        """Answers the page's requests. The workbench replaces it."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"  # one connection for all clicks
    wbufsize = 1 << 16  # send headers and body together, or a click may wait 40 ms
    timeout = 60

    def do_GET(self) -> None:
        """Send a file of the page."""
        name = self.path.partition("?")[0].lstrip("/") or "index.html"
        if not self._is_own_host():
            return
        if name not in KINDS:
            self._send(HTTPStatus.NOT_FOUND, "text/plain", b"there is no such page")
            return
        self._send(HTTPStatus.OK, KINDS[name], page_file(name))

    def do_POST(self) -> None:
        """Handle a click."""
        length = self.headers.get("Content-Length", "")
        if not self._is_own_host():  # that check has already sent an error response
            return
        if self.headers.get("Origin") != self._origin:
            self._refuse(HTTPStatus.FORBIDDEN, b"cross-origin requests are not allowed")
        elif not length.isdecimal() or int(length) > MAX_BYTES:
            self._refuse(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, b"this run is too long")
        else:
            body = self.rfile.read(int(length))
            try:
                with _one_at_a_time:
                    page = cast("LabServer", self.server).on_click(body)
            except (msgspec.MsgspecError, ValueError) as error:
                self._send(HTTPStatus.BAD_REQUEST, "text/plain", str(error).encode())
            else:
                self._send(HTTPStatus.OK, "application/json", page.encode())

    def _is_own_host(self) -> bool:
        if f"http://{self.headers.get('Host')}" == self._origin:
            return True
        self._refuse(HTTPStatus.FORBIDDEN, f"open {self._origin} instead".encode())
        return False

    def _refuse(self, status: HTTPStatus, why: bytes) -> None:
        """Send an error, and close the connection without reading the request body."""
        self.close_connection = True
        self._send(status, "text/plain", why)

    def _send(self, status: HTTPStatus, kind: str, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Type", f"{kind}; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Content-Security-Policy", "default-src 'self'; frame-ancestors 'none'")
        self.send_header("X-Content-Type-Options", "nosniff")
        self.send_header("Cache-Control", "no-cache")
        self.end_headers()
        self.wfile.write(body)
        self.wfile.flush()

    @property
    def _origin(self) -> str:
        return cast("LabServer", self.server).origin

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - overrides the base class
        """Disable the access log."""
