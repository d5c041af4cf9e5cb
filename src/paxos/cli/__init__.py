"""The command `paxos`.

Run a cluster: init, node, inspect, status, decide, put, get, members, activate, backup,
restore. Learn: demo, lab, rules, replay. Prove: sim, explore. Check clients' histories: check.

With `--json`, a command prints one JSON document on standard output and no text. An object in it
has `ok`, which tells whether the exit code is 0. (`rules` prints a list, and `status --watch` one
document after the other.) If a file goes to standard output, as with `backup -`, all text goes to
standard error.

Exit codes: 0 if what the command claims holds; 1 if it does not, with the reason on standard error;
2 for wrong arguments; 3 if the outcome is unknown.
"""

from __future__ import annotations

import argparse
import io
import logging
import os
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import redirect_stdout
from importlib import import_module

from paxos.cli.arguments import files_on_stdout, program
from paxos.cli.output import (
    FAILED,
    MISUSED,
    OK,
    UNKNOWN,
    Answer,
    InconclusiveError,
    Output,
    discard_output,
    encode_json,
    write_line,
)
from paxos.cli.terminal import PrintableFormatter
from paxos.errors import PaxosError

__all__ = ["main"]


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command line; return its exit code."""
    _prepare_standard_streams()
    parser = program()
    words = sys.argv[1:] if arguments is None else [*arguments]
    if words[:1] == ["help"]:  # `paxos help` and `paxos help get` are typed first
        words = [*words[1:], "--help"]
    options = parser.parse_args(words)
    if options.command is None:
        parser.print_help(sys.stderr)
        parser.exit(MISUSED)
    errors = Output(stderr=True)
    if getattr(options, "log_format", "text") == "json":  # only `paxos node` has it
        from paxos.cli.logs import LoggedOutput  # noqa: PLC0415 - see above

        errors = LoggedOutput(logging.ERROR)
    try:
        with redirect_stdout(sys.stderr if files_on_stdout(options) else sys.stdout):
            code, answer = _perform(options, Output(quiet=options.json))
        if isinstance(answer, dict):
            answer = {"ok": code == OK, **answer}
            if "error" in answer:
                errors.print(f"paxos: {answer['error']}")
        if options.json and answer is not None:
            write_line(encode_json(answer))
    except OSError as error:  # no command expects it: for example, a full disk under the output
        discard_output()
        errors.print(f"paxos: {error}")
        return FAILED
    return code


def _prepare_standard_streams() -> None:
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):  # escape characters that the terminal cannot show
            stream.reconfigure(errors="backslashreplace")
    if logging.lastResort is not None:  # it prints warnings, which may quote what a peer has sent
        logging.lastResort.setFormatter(PrintableFormatter())
    # Keep files and sockets off a closed descriptor 0, 1 or 2. libuv aborts if it gets one.
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= 2:
        os.set_inheritable(descriptor, True)
    os.close(descriptor)


def _perform(options: argparse.Namespace, out: Output) -> Answer:
    """Import and run the command. Turn our errors, and an interruption, into answers."""
    if options.command == "node":
        # It takes a while until it listens for signals, and the first process of a container
        # ignores those without a handler.
        signal.signal(signal.SIGTERM, lambda _number, _frame: sys.exit(OK))
    module, _, name = options.function.partition(":")
    function: Callable[[argparse.Namespace, Output], Answer]
    try:
        function = getattr(import_module(f"paxos.cli.{module}"), name)  # may read texts of rules
        return function(options, out)
    except InconclusiveError as error:
        return UNKNOWN, {"error": str(error)}
    except PaxosError as error:
        return FAILED, {"error": str(error)}
    except KeyboardInterrupt as stop:
        return UNKNOWN, {"error": f"interrupted{_own_place(options, stop)}"}


def _own_place(options: argparse.Namespace, stop: KeyboardInterrupt) -> str:
    """Tell where a class of one's own was interrupted: perhaps in an endless loop."""
    if getattr(options, "own", None) is None:
        return ""
    from paxos.proof.rules.own_code import place_in  # noqa: PLC0415 - see above

    return place_in(options.own, stop)
