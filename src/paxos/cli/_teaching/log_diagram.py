"""`--svg` for a log: the lab's picture of the run, with the caption of each step."""

import argparse

from paxos.cli._shell.files import write_text
from paxos.cli._shell.output import Output
from paxos.errors import MisuseError
lazy from paxos.lab._html.diagram import figure_of
lazy from paxos.lab.play import played


def write_log_diagram(options: argparse.Namespace, out: Output, scenario: str, title: str) -> None:
    """Draw the scenario of a log into the file given by `--svg`, if any."""
    if options.mermaid is not None:
        raise MisuseError("Mermaid diagrams show one decision, not a log: use --svg")
    if options.svg is None:
        return
    write_text(options.svg, figure_of(played(scenario), title), out)
