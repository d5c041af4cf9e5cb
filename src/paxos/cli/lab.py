"""`paxos lab`: play with Paxos in the browser."""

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
from paxos.lab.play import Page, new_cluster, played
from paxos.lab.server import LabServer
from paxos.lab.site import write_site
from paxos.lab.state import pack, unpack
from paxos.proof.rules.own_code import adopt, with_own_code

PORT = 8023
"""The default port. A fixed port keeps links to the lab valid."""


def lab(options: argparse.Namespace, out: Output) -> Answer:
    """Serve the lab until Ctrl-C, or export it as a static website."""
    if options.site is not None:
        write_site(options.site, out.print)
        out.print(f"The site is in {options.site}. Any web server can serve it.")
        return OK, {"site": str(options.site)}
    fragment = ""  # the end of the URL, which tells the page what to open
    step = "0"
    scenario_text = None
    is_course_link = re.fullmatch(r"lesson-\d+|lecture", options.scenario or "")
    if is_course_link and options.own is None:
        fragment = f"#{options.scenario}"
    elif options.scenario is not None:
        step, scenario_text = _find(options.scenario)
    if options.own is not None:
        if scenario_text is None:
            scenario_text = new_cluster(adopt(options.own))
        else:
            scenario_text = with_own_code(scenario_text, options.own)
    if scenario_text is not None:
        run = played(scenario_text)
        if options.scenario is None:
            step = str(run.last)  # a new log opens after its election
        # The link holds the step at which to open, and the whole scenario, compressed.
        fragment = f"#{step}.{pack(run.text_until(run.last))}"
    if options.find:
        fragment = _link_to_failure(fragment, out)
    with _listen(options.port) as server:
        address = f"{server.origin}/{fragment}"
        out.print(f"The lab is open: {address}\nPress Ctrl-C to close it.")
        if not options.no_browser and _has_screen():
            webbrowser.open(address)
        with suppress(KeyboardInterrupt):
            server.serve_forever()
    return OK, {"address": address}


def _link_to_failure(link: str, out: Output) -> str:
    """Click "Find a failure" on the page of a link, and return the link of the result."""
    page = Page()
    page.click("link", link)
    out.print("Searching for a failure ...")
    page.click("seek", "")
    while page.seeks:
        page.click("seek", "")
    if page.is_trouble:
        raise MisuseError(page.note)
    out.print(page.note)
    return page.link


def _find(scenario: str) -> tuple[str, str]:
    """Return the step and text of a file, a bundled scenario, or a copied exercise."""
    link = re.fullmatch(r"(\d+)\.([\w-]+)", scenario)
    if link is None or Path(scenario).exists():
        _, text = find_scenario(scenario)
        return "0", text
    step, packed = link.groups()
    try:
        return step, unpack(packed)
    except (ValueError, zlib.error) as error:
        raise MisuseError("this link is damaged or truncated: copy the whole command") from error


def _listen(port: int | None) -> LabServer:
    """Listen on the given port. Without one, use `PORT`, or any free port if that is taken."""
    try:
        return LabServer(PORT if port is None else port)
    except OSError as error:
        if port is None:
            return LabServer(0)
        raise MisuseError(f"port {port} is taken: choose another one ({error.strerror})") from error


def _has_screen() -> bool:
    """Whether a graphical browser can open. A text-mode browser would take over the terminal."""
    has_display = "DISPLAY" in os.environ or "WAYLAND_DISPLAY" in os.environ
    return has_display or sys.platform != "linux"
