"""The subcommands of `paxos` and their arguments.

Nothing heavy is imported here, so that `--help` is fast. Each command names the function that
implements it, and `paxos.cli.main` imports that function on demand.
"""

import argparse
import os
import sys
from collections.abc import Iterable, Mapping
from importlib import import_module
from itertools import pairwise
from pathlib import Path
from typing import Any, NoReturn, Protocol
lazy import json

import paxos
from paxos._printable import printable
from paxos._redaction import MISPLACED_CREDENTIAL, contains_credential
from paxos.cli._shell.argument_types import (
    directory_to_write,
    duration,
    file_name,
    file_to_read,
    file_to_write,
    files_on_stdout,
    moment,
    node_range,
    number_list,
    positive_duration,
    url_or_file,
    whole_number,
)

JSON_HELP = "print JSON instead of text"
TIMEOUT_HELP = "how long to wait for a reply (default: 10)"
IN_THE_FILE = "(default: machine in the cluster file)"

SEPARATE_STORE = "To share data with Python programs, use `paxos objects` instead."

GROUPS = {
    "use a cluster": "objects call state sql history timers lock locks decide",
    "operate a cluster": (
        "node init status members transfer activate backup restore inspect secret certs tokens"
    ),
    "deploy your own class": "try-deploy acknowledge repair",
    "learn and check Paxos": "demo lab grade rules replay sim explore prove check",
    "use the separate key-value store": "put get watch",
}
"""The sections of `paxos --help`, with their commands in order."""


def program(command: str | None = None) -> Command:
    """Build the parser for the whole command line.

    If `command` names a command, unrelated ones are left out, which is several times faster.
    """
    parser = Command(
        prog="paxos",
        usage="paxos [-h] [-V] COMMAND ...",
        description="Plain Paxos: distributed consensus to read, learn from, and build on.",
        epilog="Start with `paxos demo`. `paxos COMMAND --help` explains a command.",
    )
    _add_version(parser)
    commands = parser.add_subparsers(
        prog="paxos", dest="command", metavar="COMMAND", help=argparse.SUPPRESS
    )
    builders = {
        _add_demo: "demo",
        _add_node_commands: "init node inspect secret certs",
        _add_tokens: "tokens",
        _add_client_commands: "status decide put get watch members transfer activate",
        _add_call: "call",
        _add_state_commands: "state sql",
        _add_history: "history",
        _add_timers: "timers",
        _add_objects: "objects",
        _add_lock_commands: "locks lock",
        _add_backup_commands: "backup restore",
        _add_deploy_commands: "try-deploy acknowledge repair",
        _add_learning_commands: "rules replay lab",
        _add_grade: "grade",
        _add_sim: "sim",
        _add_checkers: "explore prove check",
    }
    needed = [build for build, names in builders.items() if command in names.split()]
    for build in needed or builders:
        build(commands)
    parser.subcommands = commands.choices
    return parser


class Subparsers(Protocol):
    """The result of `add_subparsers`, whose class is private."""

    def add_parser(self, name: str, *, description: str, epilog: str) -> Command:
        """Add a command."""
        ...


class ArgumentGroup(Protocol):
    """A parser, or a group of its arguments. Their common base class is private."""

    def add_argument(self, *names: str, **settings: Any) -> argparse.Action:
        """Add an argument."""
        ...


class Command(argparse.ArgumentParser):
    """The parser of one command. It can load more arguments lazily from another module."""

    arguments_module: str | None = None
    """The name of a module with an `add_arguments` function."""

    takes_text = False
    """Whether the command takes free text, and one of the given arguments starts with a dash."""

    takes_program = False
    """Whether a command line follows `--`. argparse would drop a second `--` from it."""

    wants_json = False
    """Whether `--json` was given. Usage errors are then printed as JSON too."""

    summary = ""
    """The command's line in `paxos --help`."""

    subcommands: Mapping[str, Command] | None = None
    """All commands by name, if this is the parser of the whole command line."""

    def format_help(self, formatter: argparse.HelpFormatter | None = None) -> str:
        """List the commands in groups, which argparse cannot do for subparsers."""
        if self.subcommands is None:
            return super().format_help(formatter)
        page = argparse.ArgumentParser(
            usage=self.usage, description=self.description, epilog=self.epilog
        )
        _add_version(page)
        for title, names in GROUPS.items():
            group = page.add_argument_group(title)
            for name in names.split():
                indented = f"  {name}"  # as argparse indents subcommands
                group.add_argument(name, metavar=indented, help=self.subcommands[name].summary)
        return page.format_help()

    def parse_known_args(  # pyright: ignore[reportIncompatibleMethodOverride] - covers all overloads
        self, args: Iterable[str] | None = None, namespace: Any = None
    ) -> Any:
        """Load any lazy arguments, then parse. Unknown arguments are an error."""
        self._load_arguments()
        words = sys.argv[1:] if args is None else list(args)
        if self.takes_program:
            words = self._split_off_program(words)
        self.wants_json = "--json" in words
        if self.takes_text:
            # A lone `-` means standard input, unless it comes right after `--`.
            self.set_defaults(dash_is_text=("--", "-") in pairwise(words))
            # From here on, this only decides whether `error` hints at using `--`.
            self.takes_text = any(self._is_unknown_option(word) for word in words)

        options, unknown = super().parse_known_args(words, namespace)
        if self.takes_program and not options.program:
            self.error("put the command to run after --, as in NAME -- ./report.sh")
        if unknown:
            self.error(f"unknown arguments: {' '.join(unknown)}")
        stdout_uses = files_on_stdout(options)
        if getattr(options, "json", False):
            stdout_uses += 1
        if stdout_uses > 1:
            self.error("standard output can carry only one file, or the --json result: name a file")
        return options, unknown

    def _load_arguments(self) -> None:
        if self.arguments_module is None:
            return
        try:
            import_module(self.arguments_module).add_arguments(self)
        except KeyboardInterrupt:  # the import takes a while on a slow host
            self.exit(3, "paxos: interrupted\n")
        self.arguments_module = None

    def _split_off_program(self, words: list[str]) -> list[str]:
        """Store the words after `--` as the option `program`, and return those before it."""
        separator = words.index("--") if "--" in words else len(words)
        self.set_defaults(program=words[separator + 1 :])
        return words[:separator]

    def _is_unknown_option(self, word: str) -> bool:
        name, _, _ = word.partition("=")
        return name.startswith("-") and name not in self._option_string_actions

    def error(self, message: str) -> NoReturn:
        """Print the reason and exit. Omit the usage text, which would bury the reason."""
        hint = ""
        if contains_credential(message):
            message = MISPLACED_CREDENTIAL
        elif message.endswith("expected one argument"):
            hint = "; if its value starts with a dash, write = instead of the space"
        elif self.takes_text:
            hint = "; put -- before text that starts with a dash, as in -- -5"
        reason = f"{self.prog}: {message}{hint}. See `{self.prog} --help`"
        if self.wants_json:
            print(json.dumps({"ok": False, "error": reason}))
        self.exit(2, f"{printable(reason)}\n")


def _command(commands: Subparsers, name: str, function: str, text: str, example: str) -> Command:
    """Add a command. `function` names its implementation, as "module:name"."""
    command = commands.add_parser(
        name,
        description=f"{text[0].upper()}{text[1:]}.",
        epilog=f"example: paxos {name} {example}".rstrip(),
    )
    command.summary = text
    _add_flag(command, "--json", JSON_HELP)
    command.set_defaults(function=function)
    return command


def _add(arguments: ArgumentGroup, name: str, text: str, **settings: Any) -> None:
    """Add an argument, written like `--seed N` or `KEY`. The uppercase word is the metavar."""
    option, _, metavar = name.rpartition(" ")
    flag_or_name = option or metavar.lower()
    arguments.add_argument(flag_or_name, metavar=metavar, help=text, **settings)


def _add_number(
    arguments: ArgumentGroup, name: str, minimum: int, text: str, default: int | None = None
) -> None:
    _add(arguments, f"{name} N", text, type=whole_number(minimum), default=default)


def _add_flag(arguments: ArgumentGroup, name: str, text: str) -> None:
    arguments.add_argument(name, action="store_true", help=text)


def _add_version(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-V", "--version", action="version", version=f"paxos {paxos.__version__}")


def _add_own_code(arguments: ArgumentGroup) -> None:
    text = "use your own class instead of the built-in one, such as my.py:MyAcceptor"
    _add(arguments, "--with FILE.py:CLASS", text, dest="own")


def _add_diagrams(arguments: ArgumentGroup) -> None:
    _add(arguments, "--svg FILE", "write the run as an SVG diagram", type=file_to_write)
    _add(arguments, "--mermaid FILE", "write the run as a Mermaid diagram", type=file_to_write)


# Nodes and clients.


def _add_demo(commands: Subparsers) -> None:
    text = "start real node processes and kill some: the others still agree"
    demo = _command(commands, "demo", "_demo.command:demo", text, example="--nodes 5 --seed 7")
    _add_flag(demo, "--log", "run a log of three nodes, kill its leader, and replace a member")
    _add(demo, "--nodes N", "number of nodes, 3 to 9 (default: 5)", type=int)
    _add(demo, "--seed N", "decides which nodes are killed, and when (default: random)", type=int)
    text = "a value to propose; give it twice, once per proposer (default: tea and coffee)"
    _add(demo, "--value TEXT", text, action="append")
    _add(demo, "--keep DIR", "keep the nodes' data and logs in this new directory", type=file_name)


def _add_node_commands(commands: Subparsers) -> None:
    text = "let a new log start, or create a single-decision node"
    init = _command(commands, "init", "_host.init:init", text, example="--node A")
    _add(init, "--node ID", "the node's ID in the cluster", required=True)
    _add_cluster(init)
    text = "the node's data directory (default: that of the waiting node, or else NAME-ID)"
    init.add_argument("data_dir", type=file_name, metavar="DIR", nargs="?", help=text)

    node = _command(
        commands, "node", "_host.node:run_node", "run a node until SIGTERM", example="--node A"
    )
    text = "the node's ID. On its first start, the node bootstraps the cluster with its peers"
    _add(node, "--node ID", text)
    text = f"your own class, such as shop.py:Inventory or shop.state:Inventory {IN_THE_FILE}"
    _add(node, "--with FILE.py:CLASS", text, dest="own")
    text = "json: write the log and all messages as one JSON object per line (default: text)"
    node.add_argument("--log-format", choices=("text", "json"), default="text", help=text)
    _add_cluster(node)
    text = "the data directory (default: next to the cluster file, such as shop-A)"
    node.add_argument("data_dir", type=file_name, metavar="DIR", help=text, nargs="?")

    text = "show the contents of a data directory or backup, and check its integrity"
    inspect = _command(commands, "inspect", "_host.node:inspect", text, example="./a")
    text = "a node's data directory, or a backup; - reads a backup from standard input"
    inspect.add_argument("data_dir", type=file_to_read, metavar="DIR", help=text)

    text = "make the secret that a cluster's nodes and clients share"
    secret = _command(commands, "secret", "_access.secret:make_secret", text, example="shop.secret")
    secret.add_argument("file", type=file_name, metavar="FILE", help="the file to create")

    text = "create a cluster's TLS certificates, and the authority that signs its tokens"
    certs = _command(commands, "certs", "_access.certs:make_certificates", text, example="")
    _add_cluster(certs)


def _add_tokens(commands: Subparsers) -> None:
    text = "create, list or revoke tokens, which clients take from $PAXOS_TOKEN"
    tokens = _command(
        commands, "tokens", "_access.tokens:tokens", text, example="create web --role writer"
    )
    _add_cluster(tokens)
    actions = tokens.add_subparsers(dest="action", metavar="ACTION", title="actions")
    for name, text in (
        ("list", "print the ID and role of each token (the default)"),
        ("create", "print a new token"),
        ("revoke", "add a token to the list of revoked tokens, which running nodes reload"),
    ):
        # An action has no defaults, because they would override the options that precede it.
        action = actions.add_parser(name, help=text, argument_default=argparse.SUPPRESS)
        _add_flag(action, "--json", JSON_HELP)
        _add(action, "--cluster FILE", "the cluster file, as for `paxos certs`", type=file_name)

    create = actions.choices["create"]
    _add(create, "NAME", "who gets the token. Its ID starts with this name")
    text = "a reader reads and watches, a writer also writes and locks, an admin may do everything"
    create.add_argument("--role", choices=("reader", "writer", "admin"), required=True, help=text)

    revoke = actions.choices["revoke"]
    _add(revoke, "ID", "the token's ID, as `paxos tokens list` prints it")
    _add_flag(revoke, "--force", "accept an ID that this host has no record of")
    tokens.set_defaults(force=False)


def _add_client_commands(commands: Subparsers) -> None:
    text = "show the status of each node"
    status = _command(commands, "status", "_status.command:status", text, example="--watch")
    _add_flag(status, "--watch", "refresh every 2 seconds until Ctrl-C (log mode only)")
    _add_flag(status, "--compare", "compare the members' whole states, and wait for the result")

    text = "propose a value to a single-decision cluster, and print the chosen value"
    decide = _command(commands, "decide", "_client.commands:decide", text, example="tea --node A")
    _add(decide, "VALUE", "the value to propose; - is standard input")
    for command in (status, decide):
        _add(command, "--node ID", "contact only this node")

    text = "set a key in a separate store, which the shared objects cannot see"
    put = _command(commands, "put", "_client.commands:put", text, example="tea hot")
    get = _command(
        commands,
        "get",
        "_client.commands:get",
        "print a value that `put` has stored",
        example="tea",
    )
    text = "print a value that `put` has stored, each time it changes"
    watch = _command(commands, "watch", "_client.commands:watch", text, example="tea")
    for command in (put, get, watch):
        command.description = f"{command.description} {SEPARATE_STORE}"
    _add(put, "KEY", "any text")
    _add(put, "VALUE", "any text; - is standard input")
    _add(get, "KEY", "any text; omit it to list all keys", nargs="?")
    _add(watch, "KEY", "any text")
    _add_flag(get, "--stale", "read from any node, even without a quorum; the value may be old")

    text = "list or change the members of a log"
    members = _command(
        commands, "members", "_client.commands:members", text, example="--add D --remove B"
    )
    for name, text in (
        ("--add ID[=HOST:PORT]", "add a running node as a voting member"),
        ("--remove ID", "remove a member; its process exits once it is no longer needed"),
        ("--move ID[=HOST:PORT]", "change the address of a member"),
    ):
        _add(members, name, f"{text} (repeatable)", action="append", default=[])
    _add_number(
        members, "--phase1", minimum=1, text="promises that form a quorum (default: unchanged)"
    )
    _add_number(
        members, "--phase2", minimum=1, text="votes that form a quorum (default: unchanged)"
    )
    text = "make the change even if it leaves no running quorum, or adds a node with outdated code"
    _add_flag(members, "--force", text)

    text = "transfer the leadership of a log to another member"
    transfer = _command(commands, "transfer", "_client.transfer:transfer", text, example="B")
    _add(transfer, "ID", "the member that should become the leader")

    text = "activate a new version of the commands, after a rolling upgrade"
    activate = _command(commands, "activate", "_client.commands:activate", text, example="2")
    _add(activate, "VERSION", "a version that every member's code supports", type=whole_number(1))

    for command in (decide, put, get, watch):
        command.takes_text = True
    _add_connection(status, decide, put, get, watch, members, transfer, activate)
    for command in (decide, put, get, members, transfer):
        _add(command, "--timeout SECONDS", TIMEOUT_HELP, type=positive_duration, default=10.0)
    text = "undo a migration that takes longer (default: no limit, and 10 for a reply)"
    _add(activate, "--timeout SECONDS", text, type=positive_duration)


def _add_call(commands: Subparsers) -> None:
    text = "run a command or query of your own state machine, and print its result as JSON"
    example = "--with shop.py:Inventory reserve bolt count=2"
    call = _command(commands, "call", "_client.call:call_method", text, example)
    call.takes_text = True
    _add(call, "--with FILE.py:CLASS", f"the class that the nodes run {IN_THE_FILE}", dest="own")
    _add(call, "METHOD", "a command or query; omit it to list them", nargs="?")
    text = "VALUE or NAME=VALUE, as JSON; a string needs no quotes"
    _add(call, "ARGUMENT", text, nargs="*", default=[])
    _add_flag(call, "--stale", "query any node, even without a quorum; the result may be old")
    _add(call, "--timeout SECONDS", TIMEOUT_HELP, type=positive_duration, default=10.0)
    _add_connection(call)


def _add_state_commands(commands: Subparsers) -> None:
    text = "list the attributes of your own state machine, or print or correct one value"
    state = _command(commands, "state", "_client.state:state", text, example="orders 1042")
    state.takes_text = True
    text = "an attribute, and then keys, indexes and fields, as JSON; a string needs no quotes"
    _add(state, "PATH", text, nargs="*", default=[])
    correction = state.add_mutually_exclusive_group()
    _add(correction, "--set VALUE", "store this JSON at the path; a string needs no quotes")
    _add_flag(correction, "--delete", "delete the key or item at the path")
    _add_flag(state, "--all", "let a correction replace or delete a whole container")

    text = "run one SQL statement on your own SQLite state machine, and print its rows as JSON"
    sql = _command(commands, "sql", "_client.state:sql", text, '"select count(*) from orders"')
    _add(sql, "STATEMENT", "the SQL, in quotes")
    _add_flag(sql, "--write", "run it as a command, which may change rows")

    for command in (state, sql):
        _add_flag(command, "--dry-run", "check and show a correction, but change nothing")
        text = "read this data directory or backup instead of a running cluster"
        _add(command, "--from DIR|FILE", text, dest="source", type=file_name)
        _add(command, "--timeout SECONDS", TIMEOUT_HELP, type=positive_duration, default=10.0)
    _add_connection(state, sql)


def _add_history(commands: Subparsers) -> None:
    text = "print who has changed what, and when, as far back as the log reaches"
    history = _command(commands, "history", "_history.command:history", text, "orders 1042")
    history.takes_text = True
    text = "only the changes of this attribute, shared object or table, and then of these keys"
    _add(history, "PATH", text, nargs="*", default=[])
    text = "only the calls of this command; may be repeated"
    _add(history, "--command NAME", text, dest="commands", action="append", default=[])
    text = "only from this time on, such as '2027-01-09 18:00', or 10m for ten minutes ago"
    _add(history, "--since WHEN", text, type=moment)
    _add(history, "--until WHEN", "only up to this time", type=moment)
    _add_flag(history, "--all", "also print the calls that changed nothing, and those of locks")
    _add_flag(history, "--follow", "go on printing new calls, until Ctrl-C")
    _add_number(history, "--from-slot", 0, "begin at this slot, or fail if the log has dropped it")
    _add(history, "--timeout SECONDS", TIMEOUT_HELP, type=positive_duration, default=10.0)
    _add_connection(history)


def _add_timers(commands: Subparsers) -> None:
    text = "list or retry the failed timers of your own state machine"
    timers = _command(commands, "timers", "_client.timers:timers", text, example="--retry")
    _add(timers, "KEY", "only the timers with these keys", nargs="*", default=[])
    _add_flag(timers, "--retry", "run their commands again")
    _add_flag(timers, "--discard", "forget them")
    _add_flag(timers, "--all", "with --discard, in place of keys: all failed timers")
    _add_flag(timers, "--reset-clock", "move now() back to the leader's time, after a wrong clock")
    _add_flag(timers, "--confirm-gap", "expire and fire what a gap of over 7 days has put on hold")
    _add(timers, "--timeout SECONDS", TIMEOUT_HELP, type=positive_duration, default=10.0)
    _add_connection(timers)


def _add_objects(commands: Subparsers) -> None:
    text = "list, read, edit or watch the shared objects: dicts, sets, counters and queues"
    example = "set config tea hot --type 'dict[str, str]'"
    objects = _command(commands, "objects", "_objects.commands:objects", text, example)
    actions = objects.add_subparsers(dest="action", metavar="ACTION", title="actions")
    for name, text in (
        ("list", "print the name, type and size of each object (the default)"),
        ("get", "print an object, or the value of one key, as JSON"),
        ("stats", "print how many items of a queue are ready, delayed and in progress"),
        ("jobs", "print each job of a queue as a line of JSON, with its state, ID or worker"),
        ("cancel", "remove a ready or delayed job from a queue"),
        ("requeue", "move all items of a dead-letter queue to another queue"),
        ("set", "set the value of a key in a dict"),
        ("delete-key", "delete one key of a dict, or one item of a set"),
        ("delete", "delete one KEY, or with --all a whole object"),
        ("watch", "print each entry and then each change as a line of JSON, until Ctrl-C"),
        ("dump", "write the contents of all objects as JSON Lines"),
        ("load", "create the objects of a dump, none of which may exist"),
    ):
        # An action has no defaults, because they would override the options that precede it.
        action = actions.add_parser(name, help=text, argument_default=argparse.SUPPRESS)
        action.takes_text = True
        _add_flag(action, "--json", JSON_HELP)
        if name not in {"list", "dump", "load"}:
            _add(action, "NAME", "the name of the object")
        if name in {"get", "set", "delete-key", "delete"}:
            key_help = "a key of a dict or an item of a set, as JSON; a string needs no quotes"
            is_optional = name in {"get", "delete"}
            _add(action, "KEY", key_help, nargs="?" if is_optional else None, default=None)

    set_key = actions.choices["set"]
    _add(set_key, "VALUE", "the value, as JSON; a string needs no quotes; - is standard input")
    _add(set_key, "--type TYPE", "create the dict if needed, with a type such as 'dict[str, int]'")
    _add(set_key, "--ttl TIME", "remove the key after this time, like 1h", type=duration(0.1))

    _add_flag(actions.choices["delete"], "--all", "delete the whole object")

    states = "ready", "delayed", "in_progress"
    _add(actions.choices["jobs"], "--state STATE", f"only: {', '.join(states)}", choices=states)
    _add(actions.choices["cancel"], "ID", "the ID that `paxos objects jobs` shows")
    _add(actions.choices["requeue"], "TARGET", "the queue that gets the items")

    dump = actions.choices["dump"]
    load = actions.choices["load"]
    _add(dump, "FILE", "the file to write or replace; - is standard output", type=file_to_write)
    _add(load, "FILE", "the dump; - is standard input", type=file_to_read)
    dump.set_defaults(function="_objects.dump:dump")
    load.set_defaults(function="_objects.dump:load")

    for command in (objects, *actions.choices.values()):
        _add_connection(command)
        _add(command, "--timeout SECONDS", TIMEOUT_HELP, type=positive_duration)
    objects.set_defaults(timeout=10.0, type=None, ttl=None, state=None, all=False)


def _add_lock_commands(commands: Subparsers) -> None:
    text = "list the locks that are held, with the host and PID of each holder and waiter"
    locks = _command(
        commands, "locks", "_locks.commands:locks", text, example="--force-release report"
    )
    _add(locks, "--force-release NAME", "take this lock away from its holders")
    _add(locks, "--timeout SECONDS", TIMEOUT_HELP, type=positive_duration, default=10.0)

    text = "run a command while holding a lock, and exit with its status"
    lock = _command(
        commands,
        "lock",
        "_locks.commands:lock",
        text,
        example="report --once-per 1h -- ./report.sh",
    )
    lock.takes_program = True
    lock.usage = "paxos lock NAME [options] -- COMMAND [ARGUMENT ...]"
    _add(lock, "NAME", "the lock. The command gets its token as $PAXOS_FENCING_TOKEN")
    text = "exit with status 75 if the lock stays busy this long; may be 0 (default: wait)"
    _add(lock, "--timeout SECONDS", text, type=duration(0))
    text = "do nothing if the command has been started in this period, such as 15m, 1h, 1d or 1w"
    _add(lock, "--once-per PERIOD", text, type=duration(1))
    _add_flag(lock, "--quiet", "with --once-per: do not report that the command was skipped")
    text = "how long the lock survives without contact to the cluster, 2s to 1h (default: 10s)"
    _add(lock, "--session-ttl TIME", text, type=duration(2, 3600))
    _add_connection(locks, lock)


def _add_backup_commands(commands: Subparsers) -> None:
    text = "write the cluster's state to a backup file"
    backup = _command(commands, "backup", "_host.backup:backup", text, example="shop.backup")
    text = "the backup file, or - for standard output; an existing one with other data is renamed"
    _add(backup, "FILE", text, type=file_to_write)
    _add(backup, "--node ID", "take the state from this node (default: any node)")
    text = "read the data directory of a running or stopped node instead; repeat to merge several"
    _add(backup, "--data-dir DIR", text, type=file_name, action="append")
    _add_flag(backup, "--salvage", "with --data-dir: save what can be verified in spite of damage")
    _add_flag(backup, "--no-heap-checks", "with --data-dir: replay heapq calls as 0.5.0 did")
    text = "with --data-dir: the class of your state machine, such as shop.py:Inventory"
    _add(backup, "--with FILE.py:CLASS", text, dest="own")
    text = "how long to wait for the node's snapshot (default: 300)"
    _add(backup, "--timeout SECONDS", text, type=positive_duration, default=300.0)
    _add_connection(backup)

    text = "create a data directory from a backup, for a node of a new cluster"
    restore = _command(
        commands, "restore", "_host.backup:restore_node", text, example="shop.backup --node A ./a"
    )
    text = "the backup, which must be the same for all nodes; - is standard input"
    _add(restore, "FILE", text, type=file_to_read)
    restore.add_argument("data_dir", type=file_name, metavar="DIR", help="the new data directory")
    _add(restore, "--node ID", "the node's ID in the new cluster", required=True)
    _add_cluster(restore)


def _add_deploy_commands(commands: Subparsers) -> None:
    text = "check a new class against a copy of a node's data"
    example = "./shop-A --with shop.py:Inventory"
    trial = _command(commands, "try-deploy", "_host.divergence:try_class", text, example)
    text = "a node's data directory, which is not changed. The node may be running"
    trial.add_argument("data_dir", type=file_name, metavar="DIR", help=text)
    _add(trial, "--with FILE.py:CLASS", f"the new class {IN_THE_FILE}", dest="own")
    _add_cluster(trial)
    trial.takes_text = True
    _add(trial, "METHOD", "a @migration to run on the copy", nargs="?")
    _add(trial, "ARGUMENT", "its arguments, as for `paxos call`", nargs="*", default=[])

    text = "accept the differences in results that the nodes have reported so far"
    acknowledge = _command(
        commands, "acknowledge", "_host.divergence:acknowledge", text, example=""
    )
    _add(acknowledge, "--timeout SECONDS", TIMEOUT_HELP, type=positive_duration, default=10.0)

    text = "replace the state of a stopped node with that of another member"
    repair = _command(commands, "repair", "_host.divergence:repair_node", text, "./shop-C --from A")
    text = "the data directory of the node to repair"
    repair.add_argument("data_dir", type=file_name, metavar="DIR", help=text)
    _add(
        repair,
        "--from ID",
        "the running member with the correct state",
        dest="source",
        required=True,
    )
    text = "how long that member may take to create a snapshot (default: 300)"
    _add(repair, "--timeout SECONDS", text, type=positive_duration, default=300.0)
    _add_connection(acknowledge, repair)


def _add_connection(*commands: argparse.ArgumentParser) -> None:
    """Add the options with which a client reaches its cluster. `cluster_of` reads them."""
    text = "paxos://HOST:PORT/NAME, or a cluster file (default: $PAXOS_CLUSTER, or cluster.toml)"
    for command in commands:
        _add(command, "--cluster URL|FILE", text, type=url_or_file)
        files = command.add_argument_group("TLS options (override $PAXOS_TOKEN and [tls])")
        _add(files, "--cacert FILE", "the CA certificate", type=file_name)
        _add(files, "--cert FILE", "the client certificate", type=file_name)
        _add(files, "--private-key FILE", "the client certificate's private key", type=file_name)


def _add_cluster(*commands: argparse.ArgumentParser) -> None:
    """Add the cluster file of a node. A URL in the environment is meant for clients."""
    text = "the file that lists the nodes (default: a file in $PAXOS_CLUSTER, or cluster.toml)"
    default = Path("cluster.toml")
    from_environment = os.environ.get("PAXOS_CLUSTER", "")
    if from_environment and "://" not in from_environment:
        default = Path(from_environment)
    for command in commands:
        _add(command, "--cluster FILE", text, type=file_name, default=default)


# Learning and verification.


def _add_learning_commands(commands: Subparsers) -> None:
    text = "list the rules of Paxos, or explain one with a quiz question"
    rules = _command(commands, "rules", "_teaching.rules:rules", text, example="adopts-the-highest")
    _add(rules, "RULE", "the rule to explain", nargs="?")

    text = "play a scenario step by step, or list the scenarios"
    replay = _command(
        commands, "replay", "_teaching.replay:replay", text, example="02 --svg run.svg"
    )
    text = "a file, - for standard input, or the name or number of a scenario in the list"
    _add(replay, "SCENARIO", text, nargs="?")
    _add_flag(replay, "--rewrite", "update the file with the current output")
    _add_own_code(replay)
    _add_diagrams(replay)

    text = "play with Paxos in the browser: deliver messages, crash nodes, rewind"
    lab = _command(commands, "lab", "_teaching.lab:lab", text, example="03")
    _add(lab, "SCENARIO", "a file, a scenario of `replay`, or a copied exercise", nargs="?")
    _add_own_code(lab)
    _add_number(
        lab, "--port", minimum=1, text="the port to listen on (default: 8023, or a free one)"
    )
    _add_flag(lab, "--find", "search for a failure first, and open the shortest run that has it")
    _add_flag(lab, "--log", "grade the workbench process of --with as a log")
    _add_flag(lab, "--no-browser", "only print the address")
    text = "export the lab as a static website (uses npm and pip)"
    _add(lab, "--site DIR", text, type=directory_to_write)


def _add_grade(commands: Subparsers) -> None:
    text = "test a consensus algorithm that you wrote from scratch"
    grade = _command(
        commands, "grade", "_teaching.grade:grade_command", text, example="mine.py:Mine --log"
    )
    text = "a subclass of paxos.workbench.Process; grading runs the file's code"
    grade.add_argument("own", metavar="FILE.py:CLASS", help=text)
    _add_flag(grade, "--new", "write a skeleton to this new file, instead of grading it")
    _add_flag(grade, "--log", "require a decision for every request, not just for one")
    text = "seed of each stage's first run (default: 0)"
    _add_number(grade, "--first-seed", minimum=0, text=text, default=0)
    text = "multiply the number of runs by this (default: 1)"
    _add_number(grade, "--effort", minimum=1, text=text, default=1)


def _add_sim(commands: Subparsers) -> None:
    text = "simulate thousands of runs with random faults"
    example = "--seeds 10000 --nodes 3..5 --faults all"
    command = _command(commands, "sim", "_teaching.simulate:simulate", text, example)

    runs = command.add_argument_group("seeds")
    _add_number(runs, "--seeds", minimum=1, text="number of runs (default: 1000)", default=1000)
    _add_number(
        runs, "--first-seed", minimum=0, text="seed of the first run (default: 0)", default=0
    )
    _add_number(runs, "--seed", minimum=0, text="run only this seed, and show its details")

    cluster = command.add_argument_group("cluster and faults")
    text = "number of members, chosen for each run (default: 3..5)"
    _add(cluster, "--nodes N|N..M", text, type=node_range, default=(3, 5))
    text = "all (default), none, or some, such as loss,kill,rot; `--faults help` lists them"
    _add(cluster, "--faults LIST", text, default="all")
    cluster.add_argument(
        "--kind",
        choices=("node", "heartbeat", "log"),
        help="node: one decision, without timers; heartbeat: with timers; log: a log with clients "
        "(default: node or heartbeat)",
    )
    cluster.add_argument(
        "--plan",
        choices=("mixed", "long", "consensus", "objects", "timers", "space", "once", "upgrade"),
        help="with --kind log: long runs with many faults, or short ones that stress consensus or "
        "shared objects; timers: long runs of a class with timers; space: long runs on small "
        "disks; once: short runs of a class whose commands run once (default: mixed)",
    )
    text = "with --kind log --seed N: keep only these parts of the run: 1,4,9, or none"
    _add(cluster, "--parts LIST", text, type=number_list)
    _add(cluster, "--break RULE", "all nodes ignore this rule", dest="breaks")
    _add_own_code(cluster)

    campaign = command.add_argument_group("execution and output")
    _add_number(
        campaign, "--workers", minimum=1, text="number of processes (default: one per core)"
    )
    _add(campaign, "--dask ADDRESS", "run on the Dask cluster with this scheduler")
    _add_flag(campaign, "--until-failure", "stop at the first failure")
    _add(campaign, "--save DIR", "write shrunk failures to this directory", type=directory_to_write)


def _add_checkers(commands: Subparsers) -> None:
    text = "model-check every order of messages, crashes and timeouts, within bounds"
    example = "--break promise-refuses-lower"
    command = _command(commands, "explore", "_teaching.explore:explore", text, example)
    command.arguments_module = "paxos.cli._teaching.explore_bounds"
    _add(command, "--save FILE", "write a counterexample as a scenario", type=file_to_write)
    _add_diagrams(command)

    text = "prove that the roles never choose two values, for any number of ballots"
    command = _command(
        commands, "prove", "_teaching.prove:run_proof", text, example="--with my.py:MyAcceptor"
    )
    command.arguments_module = "paxos.cli._teaching.prove"

    text = "check whether a recorded history is linearizable"
    check = _command(
        commands, "check", "_teaching.check:check", text, example="history.jsonl --model register"
    )
    text = "the history, as JSON lines; - is standard input"
    check.add_argument("history", type=file_to_read, metavar="FILE", help=text)
    text = "the data type that the clients used; kv is a key-value store"
    models = "register", "kv", "counter", "queue"
    check.add_argument("--model", required=True, choices=models, help=text)
    _add_number(
        check, "--states", minimum=1, text="stop the search for a key after N configurations"
    )
    _add(check, "--seconds S", "stop after S seconds", type=positive_duration)
