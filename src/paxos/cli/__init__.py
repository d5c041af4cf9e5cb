"""The `paxos` command.

`_arguments.py` lists the commands, and names the module that implements each.

With `--json`, a command prints one JSON document to standard output, and no text. Its `ok` field is
true if the exit code is 0. (`rules` prints a list, and the commands that watch print one document
per line.) If a file is written to standard output, as with `backup -`, all text goes to standard
error.

Exit codes: 0 on success; 1 on failure, with the reason on standard error; 2 for invalid arguments;
3 if the outcome is unknown. `lock` exits with the status of its command.
"""

import argparse
import atexit
import gc
import io
import logging
import os
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import redirect_stdout
from importlib import import_module

from paxos._redaction import MISPLACED_CREDENTIAL, contains_credential
from paxos.cli._arguments import program
from paxos.cli._shell.argument_types import files_on_stdout
from paxos.cli._shell.output import (
    FAILED,
    MISUSED,
    OK,
    UNKNOWN,
    Answer,
    InconclusiveError,
    LineOutput,
    Output,
    encode_json,
    write_line,
)
from paxos.cli._shell.terminal import PrintableFormatter, discard_output, with_indented_lines
from paxos.errors import PaxosError
lazy from paxos.cli._host.hangup import survive_hangups
lazy from paxos.cli._shell.logs import node_output
lazy from paxos.proof.rules.own_code import place_in
lazy from paxos.runtime import MessageNetwork

__all__ = ["main"]

_TEACHING = ("_demo.", "_teaching.")
"""The rooms whose commands print paragraphs. Others print lines that quote a cluster's data."""

_OBJECTS_PER_COLLECTION = 100_000
"""More objects than the imports of a command create."""


def main(arguments: Sequence[str] | None = None, *, network: MessageNetwork | None = None) -> int:
    """Run a command line, and return its exit code.

    Args:
        arguments: The words after `paxos`. By default, those of this process.
        network: The network on which the command reaches the cluster, instead of TCP.
    """
    _prepare_standard_streams()
    words = sys.argv[1:] if arguments is None else list(arguments)
    if words[:1] == ["help"]:  # accept `paxos help` and `paxos help get`
        words = [*words[1:], "--help"]
    parser = program(words[0] if words else None)
    options = parser.parse_args(words)
    options.message_network = network
    if options.command is None:
        parser.print_help(sys.stderr)
        parser.exit(MISUSED)
    options.owns_process = arguments is None and network is None
    if options.command == "node":
        return _run_node(options)
    if options.owns_process:
        _start_quickly(options)
    return _run(options, LineOutput(stderr=True))


def _start_quickly(options: argparse.Namespace) -> None:
    """Tune a process that exists only for this command, and so spends its time on imports."""
    # The garbage collector would scan the modules, both during their import and at the exit.
    gc.set_threshold(_OBJECTS_PER_COLLECTION)
    atexit.register(gc.freeze)
    if _may_import_lazily(options):
        sys.set_lazy_imports_filter(_may_be_lazy)
        sys.set_lazy_imports("all")


def _may_import_lazily(options: argparse.Namespace) -> bool:
    """Whether the command ends by itself, and neither forks nor runs a user's class."""
    match options.command:
        case "backup":
            return not options.data_dir  # a rescue of data may run the class
        case "objects":
            return bool(options.action != "watch")
        case "status":
            return not options.watch
        case _:
            return bool(options.command == "restore")


def _may_be_lazy(importer: str | None, _name: str, _from_list: object) -> bool:
    # The filter also applies to `lazy import`, with which `concurrent.futures` defers its pools.
    return importer == "concurrent.futures" or str(importer).startswith("paxos.")


def _run_node(options: argparse.Namespace) -> int:
    """Like `_run`, with output that never blocks."""
    # The node installs its own handlers late, and PID 1 in a container ignores any signal that has
    # no handler. So this must precede the slow import.
    signal.signal(signal.SIGTERM, lambda _number, _frame: sys.exit(OK))
    if options.owns_process:
        gc.disable()  # until `run_node` has imported everything
    try:
        survive_hangups()
        output = node_output(options.log_format)
    except KeyboardInterrupt:
        LineOutput(stderr=True).print("paxos: interrupted")
        return UNKNOWN
    with output as error_output:
        return _run(options, error_output)


def _run(options: argparse.Namespace, error_output: Output) -> int:
    """Run the command, print its result, and return its exit code."""
    text_stream = sys.stderr if files_on_stdout(options) else sys.stdout
    is_teaching = options.function.startswith(_TEACHING)
    try:
        with redirect_stdout(text_stream):
            out = Output(quiet=options.json, keeps_newlines=is_teaching)
            code, result = _dispatch(options, out)
        if isinstance(result, dict):
            result = {"ok": code == OK, **result}
            if "error" in result:
                text = f"paxos: {result['error']}"
                error_output.print(text if is_teaching else with_indented_lines(text))
        if options.json and result is not None:
            write_line(encode_json(result))
    except OSError as error:  # not handled by any command, such as stdout on a full disk
        discard_output()
        error_output.print(f"paxos: {_message_of(error)}")
        return FAILED
    return code


def _prepare_standard_streams() -> None:
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):  # escape characters that the terminal cannot show
            stream.reconfigure(errors="backslashreplace")
    if logging.lastResort is not None:  # its warnings may quote what a peer has sent
        logging.lastResort.setFormatter(PrintableFormatter())
    # Keep files and sockets off a closed descriptor 0, 1 or 2. libuv aborts if it gets one.
    descriptor = os.open(os.devnull, os.O_RDWR)
    while descriptor <= 2:
        os.set_inheritable(descriptor, True)
        descriptor = os.open(os.devnull, os.O_RDWR)
    os.close(descriptor)


def _dispatch(options: argparse.Namespace, out: Output) -> Answer:
    """Import and run the command. Convert library errors and Ctrl-C to an exit code."""
    module_name, _, function_name = options.function.partition(":")
    try:
        module = import_module(f"paxos.cli.{module_name}")  # may load the rule files
        function: Callable[[argparse.Namespace, Output], Answer] = getattr(module, function_name)
        return function(options, out)
    except InconclusiveError as error:
        return UNKNOWN, {"error": str(error)}
    except PaxosError as error:
        return FAILED, {"error": _message_of(error)}
    except KeyboardInterrupt as stop:
        return UNKNOWN, {"error": f"interrupted{_interrupted_at(options, stop)}"}


def _message_of(error: Exception) -> str:
    """Return an error's message, unless it quotes an argument that is a token."""
    return MISPLACED_CREDENTIAL if contains_credential(str(error)) else str(error)


def _interrupted_at(options: argparse.Namespace, stop: KeyboardInterrupt) -> str:
    """Describe where the user's class was interrupted, to help find an infinite loop."""
    if getattr(options, "own", None) is None:
        return ""
    return place_in(options.own, stop)
