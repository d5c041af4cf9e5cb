"""The commands of `paxos` and their arguments. Nothing heavy is imported here: help comes at once.

Each command names the function that performs it. `paxos.cli.main` imports that when it is needed.
"""

# ruff: noqa: PTH110, PTH112 - `Path.exists` and `is_dir` raise for a path that is not accessible

from __future__ import annotations

import argparse
import difflib
import json
import math
import os
import re
import sys
from collections.abc import Callable, Collection
from importlib import import_module
from pathlib import Path
from typing import IO, Any, NoReturn, TypeAlias

import paxos
from paxos._compat import FLAGS
from paxos.cli.terminal import printable
from paxos.errors import MisuseError

MAX_SUGGESTED = 5
"""How many names an error suggests."""

Commands: TypeAlias = Any
"""The subparsers of a parser. Their class is private to argparse."""

Arguments: TypeAlias = Any
"""A command, or a group of its arguments. Their common class is private, too."""


def program() -> argparse.ArgumentParser:
    """The parser of the whole command line."""
    parser = Command(
        prog="paxos",
        description="Plain Paxos: consensus to read, to learn from, and to build on.",
        epilog="Start with `paxos demo`. `paxos COMMAND --help` explains a command.",
    )
    parser.add_argument("-V", "--version", action="version", version=f"paxos {paxos.__version__}")
    commands = parser.add_subparsers(dest="command", metavar="COMMAND", title="commands")
    for add in (
        _add_demo,
        _add_node_commands,
        _add_client_commands,
        _add_backup_commands,
        _add_rules,
        _add_replay,
        _add_lab,
        _add_sim,
        _add_explore,
        _add_check,
    ):
        add(commands)
    return parser


class Command(argparse.ArgumentParser):
    """A command. It may have arguments in another module, which is imported when it is typed."""

    more_from: str | None = None
    """A module with a function `add_arguments`."""

    takes_text = False
    """Whether an argument may be any text, and one that was given begins with a dash."""

    is_for_programs = False
    """Whether the answer is JSON, also if it is an error."""

    def parse_known_args(self, *given: Any, **named: Any) -> Any:
        """See `ArgumentParser`."""
        if self.more_from is not None:
            try:
                import_module(self.more_from).add_arguments(self)
            except KeyboardInterrupt:  # it takes a while on a slow machine
                self.exit(3, "paxos: interrupted\n")
            self.more_from = None
        self.is_for_programs = "--json" in (given[0] or ())
        self.takes_text &= any(
            word.startswith("-") and word.partition("=")[0] not in self._option_string_actions
            for word in given[0] or ()
        )
        options, unknown = super().parse_known_args(*given, **named)
        if unknown:
            self.error(f"unknown: {' '.join(unknown)}")
        if getattr(options, "json", False) + files_on_stdout(options) > 1:
            self.error("standard output can take one file, or the answer of --json: name a file")
        return options, unknown

    def error(self, message: str) -> NoReturn:
        """Print the reason alone, because a long usage would hide it."""
        hint = ""
        if message.endswith("expected one argument"):
            hint = "; if its value begins with a dash, write = instead of the blank"
        elif self.takes_text:
            hint = "; before text that begins with a dash, write --, as in -- -5"
        reason = f"{self.prog}: {message}{hint}. `{self.prog} --help` explains it"
        if self.is_for_programs:
            print(json.dumps({"ok": False, "error": reason}))
        self.exit(2, f"{printable(reason)}\n")


def _command(commands: Commands, name: str, function: str, what: str, example: str) -> Command:
    """Add a command that `function` performs, written as "module:name"."""
    command: Command = commands.add_parser(
        name,
        help=what,
        description=f"{what[0].upper()}{what[1:]}.",
        epilog=f"example: paxos {name} {example}".rstrip(),
    )
    command.add_argument("--json", action="store_true", help="print one JSON document, no text")
    command.set_defaults(function=function)
    return command


# Types of arguments. argparse prints the text of `ArgumentTypeError`.


def whole_number(least: int) -> Callable[[str], int]:
    """The type of a whole number, `least` or more."""

    def parse(argument: str) -> int:
        if not re.fullmatch(r"[0-9]{1,18}", argument) or int(argument) < least:
            raise argparse.ArgumentTypeError(f"{argument!r} is not a whole number from {least} up")
        return int(argument)

    return parse


def above_0(argument: str) -> float:
    """The type of a finite number above 0."""
    try:
        number = float(argument)
    except ValueError:
        number = math.nan
    if not 0 < number < math.inf:
        raise argparse.ArgumentTypeError(f"{argument!r} is not a number above 0, such as 0.5 or 60")
    return number


def file_name(argument: str) -> Path:
    """The type of a file or folder. An unset variable of a shell must not mean this folder."""
    if not argument:
        raise argparse.ArgumentTypeError("the name is empty")
    if argument == "-":
        raise argparse.ArgumentTypeError("this cannot be a standard stream: name a path, or ./-")
    return Path(argument)


def file_to_read(argument: str) -> Path | IO[bytes]:
    """The type of a file that the command reads once. `-` is standard input."""
    return _standard_stream("stdin") if argument == "-" else file_name(argument)


def file_to_write(argument: str) -> Path | IO[bytes]:
    """The type of a file that the command writes at its end. `-` is standard output."""
    if argument in {"-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"}:
        return _standard_stream("stdout")
    path = file_name(argument)
    if os.path.isdir(path):
        raise argparse.ArgumentTypeError(f"{path} is a folder: name a file in it")
    if not os.path.isdir(path.parent):
        raise argparse.ArgumentTypeError(f"there is no folder {path.parent}: create it first")
    return _writable(path, path if os.path.exists(path) else path.parent)


def _standard_stream(name: str) -> IO[bytes]:
    if getattr(sys, name) is None:
        raise argparse.ArgumentTypeError(f"{name} is closed: name a file")
    stream: IO[bytes] = getattr(sys, name).buffer
    return stream


def files_on_stdout(options: argparse.Namespace) -> int:
    """Count the files that the command is to write to standard output."""
    stdout = getattr(sys.stdout, "buffer", object())
    return sum(value is stdout for value in vars(options).values())


def folder_to_write(argument: str) -> Path:
    """The type of a folder in which the command writes at its end. It may be created then."""
    path = file_name(argument)
    there = next(each for each in (path, *path.absolute().parents) if os.path.exists(each))
    if not there.is_dir():
        raise argparse.ArgumentTypeError(f"{there} is no folder: name another one")
    return _writable(path, there)


def _writable(path: Path, there: Path) -> Path:
    if not os.access(there, os.W_OK):
        raise argparse.ArgumentTypeError(f"you may not write {there}: name another place")
    return path


def _node_range(argument: str) -> tuple[int, int]:
    found = re.fullmatch(r"([0-9]{1,3})(?:\.\.([0-9]{1,3}))?", argument)
    if found is None:
        raise argparse.ArgumentTypeError(f"{argument!r} is not a number of nodes: write 3 or 3..5")
    return int(found[1]), int(found[2] or found[1])


def _parts(argument: str) -> tuple[int, ...]:
    if argument == "none":
        return ()
    if re.fullmatch(r"[0-9]{1,6}(,[0-9]{1,6})*", argument) is None:
        raise argparse.ArgumentTypeError(f"{argument!r} is not a list: write none, or 1,4,9")
    return tuple(map(int, argument.split(",")))


def name_in(known: Collection[str], wanted: str, what: str, listing: str) -> str:
    """Return the name that is meant: in any spelling, or a number or part that only one name has.

    Raises `MisuseError` if there is none. `listing` is the command that lists them.
    """
    part = re.sub(r"[\s_]+", "-", wanted.lower())
    part = f"{int(part):02}-" if part.isdecimal() else part
    found = [part] if part in known else [name for name in known if part and part in name]
    if len(found) == 1:
        return found[0]
    if not 0 < len(found) <= MAX_SUGGESTED:
        found = difflib.get_close_matches(part, known, n=1, cutoff=0.4)
    hint = f" Do you mean {' or '.join(found)}?" if found else ""
    raise MisuseError(f"there is no {what} {wanted!r}.{hint} `paxos {listing}` lists them")


def _add(arguments: Arguments, name: str, what: str, **settings: Any) -> None:
    """Add an argument, such as `--seed N` or `KEY`. In capitals is what stands for its value."""
    option, _, metavar = name.rpartition(" ")
    added = arguments.add_argument(
        option or metavar.lower(), metavar=metavar, help=what, **settings
    )
    for old in (old for old, new in FLAGS.items() if new == option):
        arguments.add_argument(old, dest=added.dest, help=argparse.SUPPRESS, **settings)


def _add_number(
    arguments: Arguments, name: str, least: int, what: str, default: int | None = None
) -> None:
    arguments.add_argument(name, type=whole_number(least), metavar="N", help=what, default=default)


def _add_flag(arguments: Arguments, name: str, what: str) -> None:
    arguments.add_argument(name, action="store_true", help=what)


def _add_diagrams(arguments: Arguments) -> None:
    _add(arguments, "--svg FILE", "draw the run as an SVG picture", type=file_to_write)
    _add(arguments, "--mermaid FILE", "write the run as a Mermaid diagram", type=file_to_write)


# Nodes and clients.


def _add_demo(commands: Commands) -> None:
    what = "start real node processes and kill some: the others still agree"
    demo = _command(commands, "demo", "demo.command:demo", what, "--nodes 5 --seed 7")
    _add_flag(demo, "--log", "run a log of three nodes, kill its leader, and replace a member")
    _add(demo, "--nodes N", "number of nodes, 3 to 9 (default: 5)", type=int)
    _add(demo, "--seed N", "choose who is killed, and when (default: random)", type=int)
    what = "give it twice: what the two proposers propose (default: tea and coffee)"
    _add(demo, "--value TEXT", what, action="append")
    _add(demo, "--keep DIR", "keep the nodes' folders and logs in this new folder", type=file_name)


def _add_node_commands(commands: Commands) -> None:
    what = "create the folder of a new node"
    init = _command(commands, "init", "node:init", what, "--node A ./a")
    _add(init, "--node ID", "the node's ID in the cluster", required=True)
    node = _command(commands, "node", "node:run_node", "run a node until SIGTERM", "--node A")
    what = "the node's ID. On the first start, it founds the log together with the others"
    _add(node, "--node ID", what)
    what = "json: write the log and all messages as one JSON object a line (default: text)"
    node.add_argument("--log-format", choices=("text", "json"), default="text", help=what)
    what = "show what a node's folder or a backup contains, and whether it is sound"
    inspect = _command(commands, "inspect", "node:inspect", what, "./a")
    what = "make certificates for all nodes and clients of a test cluster"
    certs = _command(commands, "certs", "certs:make_certificates", what, "")
    _add_cluster(init, node, certs)
    for command, what, number in (
        (init, "the folder to create", None),
        (node, "the node's folder (default: beside the cluster file, such as shop-A)", "?"),
    ):
        command.add_argument("data_dir", type=file_name, metavar="DIR", help=what, nargs=number)
    what = "a node's data directory, or a backup; - reads a backup from standard input"
    inspect.add_argument("data_dir", type=file_to_read, metavar="DIR", help=what)


def _add_client_commands(commands: Commands) -> None:
    what = "ask the nodes for their status"
    status = _command(commands, "status", "status:status", what, "--watch")
    what = "look again every 2 seconds until Ctrl-C. Only for a log"
    _add_flag(status, "--watch", what)
    what = "propose a value, and print the value that is chosen"
    decide = _command(commands, "decide", "client:decide", what, "tea --node A")
    _add(decide, "VALUE", "the value to propose")
    for command in (status, decide):
        _add(command, "--node ID", "ask only this node")

    put = _command(commands, "put", "client:put", "store a value under a key, in a log", "tea hot")
    get = _command(commands, "get", "client:get", "print the value under a key of a log", "tea")
    what = "print the value under a key of a log, and again whenever it has changed"
    watch = _command(commands, "watch", "client:watch", what, "tea")
    _add(put, "KEY", "any text")
    _add(put, "VALUE", "any text")
    _add(get, "KEY", "any text. Without it, all keys are listed", nargs="?")
    _add(watch, "KEY", "any text")
    _add_flag(get, "--stale", "let any node answer, even without a quorum. The value may be old")

    what = "list the members of a log, or change them"
    members = _command(commands, "members", "client:members", what, "--add D --remove B")
    for name, what in (
        ("--add ID[=HOST:PORT]", "give a running node a vote"),
        ("--remove ID", "take away a member's vote; its process ends when it is no longer needed"),
        ("--move ID[=HOST:PORT]", "change the address of a member"),
    ):
        _add(members, name, f"{what} (repeatable)", action="append", default=[])
    _add_number(members, "--phase1", 1, "promises that form a quorum (default: as before)")
    _add_number(members, "--phase2", 1, "votes that form a quorum (default: as before)")

    what = "switch a log to a new version of its commands"
    activate = _command(commands, "activate", "client:activate", what, "2")
    _add(activate, "VERSION", "a version that every member's code supports", type=whole_number(1))
    for command in (decide, put, get, watch):
        command.takes_text = True
    _add_cluster(status, decide, put, get, watch, members, activate)
    _add_certificates(status, decide, put, get, watch, members, activate)
    what = "how long to wait for an answer (default: 10)"
    for command in (decide, put, get, members, activate):
        _add(command, "--timeout SECONDS", what, type=above_0, default=10.0)


def _add_backup_commands(commands: Commands) -> None:
    what = "write the state of a log into a file"
    backup = _command(commands, "backup", "backup:backup", what, "shop.backup")
    what = "the backup, which replaces an earlier one of this name; - is standard output"
    _add(backup, "FILE", what, type=file_to_write)
    _add(backup, "--node ID", "let this node give its state (default: any node)")
    what = "take the state from a node's folder instead, whether the node runs or not"
    _add(backup, "--data-dir DIR", what, type=file_name)
    what = "with --data-dir: the class of your state machine, such as shop.py:Inventory"
    _add(backup, "--with FILE.py:CLASS", what, dest="own")
    what = "how long the node may take for its snapshot (default: 300)"
    _add(backup, "--timeout SECONDS", what, type=above_0, default=300.0)
    _add_certificates(backup)
    what = "create the folder of a node for a new log that begins with a backup"
    restore = _command(commands, "restore", "backup:restore_node", what, "shop.backup --node A ./a")
    _add(
        restore,
        "FILE",
        "the same backup for all nodes; - is standard input",
        type=file_to_read,
    )
    restore.add_argument("data_dir", type=file_name, metavar="DIR", help="the folder to create")
    _add(restore, "--node ID", "the node's ID in the new cluster", required=True)
    _add_cluster(backup, restore)


def _add_certificates(*commands: argparse.ArgumentParser) -> None:
    for command in commands:
        files = command.add_argument_group("certificates, instead of those in [tls] of the file")
        _add(files, "--cacert FILE", "the certificate that signed all others", type=file_name)
        _add(files, "--cert FILE", "your certificate", type=file_name)
        _add(files, "--private-key FILE", "the private key of your certificate", type=file_name)


def _add_cluster(*commands: argparse.ArgumentParser) -> None:
    what = "the file that lists the nodes (default: cluster.toml)"
    for command in commands:
        _add(command, "--cluster FILE", what, type=file_name, default=Path("cluster.toml"))


# Learning and proving.


def _add_rules(commands: Commands) -> None:
    what = "list the rules of Paxos, or ask about one and explain it"
    rules = _command(commands, "rules", "rules:rules", what, "adopts-the-highest")
    _add(rules, "RULE", "the rule to explain", nargs="?")


def _add_replay(commands: Commands) -> None:
    what = "play a scenario step by step, or list the scenarios"
    replay = _command(commands, "replay", "replay:replay", what, "02 --svg run.svg")
    what = "a file, - for standard input, or the name or number of a scenario in the list"
    _add(replay, "SCENARIO", what, nargs="?")
    _add_flag(replay, "--rewrite", "write the present output into the file")
    _add_own_code(replay)
    _add_diagrams(replay)


def _add_own_code(arguments: Arguments) -> None:
    what = "run this class of yours in place of ours, such as my.py:MyAcceptor"
    _add(arguments, "--with FILE.py:CLASS", what, dest="own")


def _add_lab(commands: Commands) -> None:
    what = "play with Paxos in the browser: let messages arrive, crash nodes, go back"
    lab = _command(commands, "lab", "lab:lab", what, "03")
    _add(lab, "SCENARIO", "a file, a scenario of `replay`, or a copied exercise", nargs="?")
    _add_own_code(lab)
    _add_number(lab, "--port", 1, "the port of the page (default: 8023, or a free one)")
    _add_flag(lab, "--no-browser", "only print the address")
    what = "write the lab as a web site that needs no server (uses npm and pip)"
    _add(lab, "--site DIR", what, type=folder_to_write)


def _add_sim(commands: Commands) -> None:
    what = "simulate thousands of runs with random faults"
    example = "--seeds 10000 --nodes 3..5 --faults all"
    command = _command(commands, "sim", "simulate:simulate", what, example)

    runs = command.add_argument_group("which runs")
    _add_number(runs, "--seeds", 1, "number of runs (default: 1000)", default=1000)
    _add_number(runs, "--first-seed", 0, "seed of the first run (default: 0)", default=0)
    _add_number(runs, "--seed", 0, "run only this seed, and show its details")

    happens = command.add_argument_group("what happens in them")
    what = "number of members, chosen for each run (default: 3..5)"
    _add(happens, "--nodes N|N..M", what, type=_node_range, default=(3, 5))
    what = "all (default), none, or some, such as loss,kill,rot; `--faults help` lists them"
    _add(happens, "--faults LIST", what, default="all")
    happens.add_argument(
        "--kind",
        choices=("node", "heartbeat", "log"),
        help="node: one decision, without timers; heartbeat: with timers; log: a log with clients "
        "(default: node or heartbeat)",
    )
    what = "with --kind log --seed N: keep only these parts of the run: 1,4,9, or none"
    _add(happens, "--parts LIST", what, type=_parts)
    _add(happens, "--break RULE", "all nodes ignore this rule", dest="breaks")
    _add_own_code(happens)

    campaign = command.add_argument_group("how to run them, and what to keep")
    _add_number(campaign, "--workers", 1, "number of processes (default: one per core)")
    _add(campaign, "--dask ADDRESS", "run on the cluster of this scheduler")
    _add_flag(campaign, "--until-failure", "stop at the first failure, and shorten it")
    _add(campaign, "--save DIR", "write shortened failures into this folder", type=folder_to_write)


def _add_explore(commands: Commands) -> None:
    what = "try every order of messages, crashes and timeouts within bounds"
    example = "--break promise-refuses-lower"
    command = _command(commands, "explore", "explore:explore", what, example)
    command.more_from = "paxos.cli.explore_bounds"
    _add(command, "--save FILE", "write a counterexample as a scenario", type=file_to_write)
    _add_diagrams(command)


def _add_check(commands: Commands) -> None:
    what = "check whether a recorded history is linearizable"
    check = _command(commands, "check", "check:check", what, "history.jsonl --model register")
    what = "the history, as JSON lines; - is standard input"
    check.add_argument("history", type=file_to_read, metavar="FILE", help=what)
    what = "what the clients used: a register, keys and values, a counter or a queue"
    models = "register", "kv", "counter", "queue"
    check.add_argument("--model", required=True, choices=models, help=what)
    _add_number(check, "--states", 1, "stop the search for a key after N configurations")
    _add(check, "--seconds S", "stop after S seconds", type=above_0)
