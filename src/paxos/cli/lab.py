"""`paxos lab`: play with Paxos in the browser."""

from __future__ import annotations

import argparse
import os
import re
import sys
import webbrowser
import zlib
from contextlib import suppress
from pathlib import Path

from paxos.cli.output import OK, Answer, Output
from paxos.cli.replay import find_scenario
from paxos.errors import MisuseError
from paxos.lab.play import played
from paxos.lab.server import LabServer
from paxos.lab.site import write_site
from paxos.lab.state import FRESH, pack, unpack
from paxos.proof.rules.own_code import with_own_code

PORT = 8023
"""Where the page is if nothing else is there, so that its links stay valid."""


def lab(options: argparse.Namespace, out: Output) -> Answer:
    """Serve the page until somebody presses Ctrl-C, or write it as a web site."""
    if options.site is not None:
        write_site(options.site, out.print)
        out.print(f"The site is in {options.site}. Any web server can serve it.")
        return OK, {"site": str(options.site)}
    place, at, text = "", "0", None
    if re.fullmatch(r"lesson-\d+|lecture", options.scenario or "") and options.own is None:
        place = f"#{options.scenario}"
    elif options.scenario is not None:
        at, text = _find(options.scenario)
    if options.own is not None:
        text = with_own_code(text or FRESH, options.own)
    if text is not None:
        run = played(text)
        place = f"#{at}.{pack(run.text_until(run.last))}"
    with _listen(options.port) as server:
        address = f"{server.origin}/{place}"
        out.print(f"The lab is open: {address}\nPress Ctrl-C to close it.")
        if not options.no_browser and _has_screen():
            webbrowser.open(address)
        with suppress(KeyboardInterrupt):
            server.serve_forever()
    return OK, {"address": address}


def _find(scenario: str) -> tuple[str, str]:
    """Return a step and a run: of a file, a shipped scenario, or an exercise copied in the lab."""
    link = re.fullmatch(r"(\d+)\.([\w-]+)", scenario)
    if link is None or Path(scenario).exists():
        return "0", find_scenario(scenario)[1]
    try:
        return link[1], unpack(link[2])
    except (ValueError, zlib.error) as error:
        raise MisuseError("this run is damaged: copy the whole command") from error


def _listen(port: int | None) -> LabServer:
    """Listen at the given port; without one, at the usual port or any other."""
    try:
        return LabServer(PORT if port is None else port)
    except OSError as error:
        if port is None:
            return LabServer(0)
        raise MisuseError(f"port {port} is taken: choose another one ({error.strerror})") from error


def _has_screen() -> bool:
    """Whether a browser can open a window. Otherwise one in the terminal might take it over."""
    return sys.platform != "linux" or bool({"DISPLAY", "WAYLAND_DISPLAY"} & os.environ.keys())
