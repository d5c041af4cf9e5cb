"""`paxos lab`: play with Paxos in the browser."""

import argparse
import os
import re
import sys
import webbrowser
import zlib
from collections.abc import Callable
from contextlib import suppress

from paxos.cli._shell.output import OK, Answer, Output
from paxos.cli._teaching.replay import find_scenario
from paxos.errors import MisuseError
from paxos.lab._model.search import can_search
from paxos.lab._workbench.clicks import Workbench, parse_link
from paxos.lab.play import Page, answer, new_cluster, played
from paxos.lab.server import LabServer
from paxos.lab.site import write_site
from paxos.lab.state import pack, unpack
from paxos.proof.rules.own_code import adopt, with_own_code
from paxos.workbench._capture import output_to
from paxos.workbench._grader import grade
from paxos.workbench._run import Run
from paxos.workbench._submission import NoProcessError, Submission, load

PORT = 8023
"""The default port. A fixed port keeps links to the lab valid."""


def lab(options: argparse.Namespace, out: Output) -> Answer:
    """Serve the lab until Ctrl-C, or export it as a static website."""
    if options.site is not None:
        write_site(options.site, out.print)
        out.print(f"The site is in {options.site}. Any web server can serve it.")
        return OK, {"site": str(options.site)}
    try:
        with output_to(sys.stderr):  # this imports the file, which may set up logging
            fragment = _fragment(options)
    except MisuseError as error:
        # A process of the workbench replaces no library class, so no scenario can run it.
        if options.own is None:
            raise
        try:
            submission = load(options.own)
        except NoProcessError:
            raise error from None
        workbench = Workbench(submission, _first_run(submission, options, out))
        return _serve(options, out, "", workbench.answer)
    if options.log:
        raise MisuseError("--log is for a workbench process: name one with --with mine.py:Mine")
    if options.find:
        fragment = _link_to_failure(fragment, out)
    return _serve(options, out, fragment, answer)


def _first_run(submission: Submission, options: argparse.Namespace, out: Output) -> Run:
    """Return the run of the given link, or else the grader's failure, or else an empty run."""
    if options.scenario is not None:
        run, _ = parse_link(options.scenario)
        return run
    out.print("Searching for a failure ...")
    *_, result = grade(submission, is_log=options.log)
    if result.counterexample is None:
        out.print("All stages passed, so the lab starts with an empty run.")
        return Run(is_log=options.log)
    failure, failed_run = result.counterexample
    if failed_run is None:
        raise MisuseError(f"this class cannot be replayed. {failure.sentence}")
    out.print(failure.sentence)
    return failed_run


def _fragment(options: argparse.Namespace) -> str:
    """Return the end of the URL, which tells the page what to open."""
    fragment = ""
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
    return fragment


def _serve(
    options: argparse.Namespace, out: Output, fragment: str, on_click: Callable[[bytes], str]
) -> Answer:
    with _listen(options.port) as server:
        server.on_click = on_click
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
    run = page.recording
    if not (can_search(run) or run.has_time or run.is_log):
        out.print("The search cannot check this rule, so here is the run as it is.")
        return link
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
    if link is None or os.path.exists(scenario):  # noqa: PTH110 - pathlib raises for a long link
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
