"""Every path argument in every form, and every command with a closed standard output."""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Generator
from contextlib import ExitStack
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from urllib.request import urlopen

import pytest

from cli import forked
from paxos.cli import _arguments as arguments
from paxos.cli import main
from paxos.runtime import read_backup
from runtime.loopback import free_addresses
from support.hosts import poll

TIMEOUT = 120
"""Seconds for a command. Only a bug makes it matter."""

COMMANDS = {
    "demo": "--nodes 3 --seed 1",
    "init": "new --node A --cluster {root}/idle.toml",
    "node": "new --node A --cluster {root}/idle.toml",
    "inspect": "{root}/backup",
    "secret": "new",
    "certs": "--cluster {root}/log.toml",
    "tokens": "--cluster {root}/access.toml",
    "status": "--cluster {root}/log.toml",
    "decide": "tea --cluster {root}/decision.toml",
    "put": "tea hot --cluster {root}/log.toml",
    "get": "tea --cluster {root}/log.toml",
    "watch": "tea --cluster {root}/log.toml",
    "members": "--cluster {root}/log.toml",
    "activate": "1 --cluster {root}/log.toml",
    "call": "count --with {root}/own.py:KeyValues --cluster {root}/log.toml",
    "state": "--cluster {root}/Shop.toml",
    "sql": "select+1 --cluster {root}/Tables.toml",
    "history": "--cluster {root}/log.toml",
    "timers": "--cluster {root}/log.toml",
    "transfer": "A --cluster {root}/log.toml",
    "objects": "--cluster {root}/log.toml",
    "locks": "--cluster {root}/log.toml",
    "lock": "report --cluster {root}/log.toml",
    "backup": "new --cluster {root}/log.toml",
    "restore": "{root}/backup new --node A --cluster {root}/idle.toml",
    "try-deploy": "{root}/stopped --with {root}/own.py:KeyValues",
    "acknowledge": "--cluster {root}/log.toml",
    "repair": "{root}/pair-B --from A --cluster {root}/pair.toml",
    "rules": "",
    "replay": "{root}/scenario",
    "lab": "{root}/scenario --no-browser --port {port}",
    "grade": "mine.py:Mine --new",
    "sim": "--seeds 1 --nodes 3 --workers 1",
    "explore": "--break adopts-the-highest",
    "prove": "--nodes 1",
    "check": "{root}/history --model register",
}
"""Arguments with which each command succeeds."""

PROGRAMS = {"lock": ["--", "true"]}
"""What must follow the options of a command."""

SCENARIO = "cluster node A B C\npropose A tea\n"
RUN_UNTIL_STOPPED = {"node": b"listens at", "watch": b"hot", "lab": b"The lab is open"}
FORMS = "dash", "pipe", "symlink", "missing directory", "read-only directory"


@dataclass(frozen=True)
class Kind:
    """What a path is for: the forms that work, and the sample that it names, if it is read."""

    works: set[str]
    sample: str = ""
    is_directory: bool = False
    exit_code: int = 0


def kind_of(command: str, name: str) -> Kind:
    readable = {"symlink", "read-only directory"}
    streamed = {"restore": "backup", "check": "history", "replay": "scenario", "lab": "scenario"}
    streamed["inspect"] = "backup"
    match command, name:
        case _, "--cluster":
            return Kind({*readable, "pipe"}, COMMANDS[command].split("/")[-1])
        case _, "--cacert" | "--cert" | "--with":
            samples = {"--cacert": "ca.pem", "--cert": "client.pem"}
            return Kind(readable, samples.get(name, "own.py"))
        case _, "--private-key":
            return Kind({*readable, "pipe"}, "client.key")
        case "grade", _:
            return Kind(readable, "student.py", exit_code=1)  # a pass would take long
        case ("backup", "--data-dir") | ("try-deploy" | "repair", "DIR"):
            sample = "pair-B" if command == "repair" else "stopped"
            return Kind(readable, sample, is_directory=True)
        case "secret", "FILE":  # it creates only a new, regular file
            return Kind(set())
        case (_, "FILE" | "SCENARIO") | ("inspect", "DIR") if command in streamed:
            return Kind({*readable, "dash", "pipe"}, streamed[command])
        case ("backup", "FILE") | ("explore", "--save") | (_, "--svg" | "--mermaid"):
            return Kind({"dash", "pipe", "symlink"})
        case _, "DIR" | "--save" | "--keep" | "--site":
            # A node does not create parents: a missing one may be a disk that is not mounted.
            creates = set() if command in {"init", "node"} else {"missing directory"}
            return Kind({"symlink", *creates}, is_directory=True)
    raise AssertionError(f"add {command} {name} to this sweep")


def parsers() -> dict[str, argparse.ArgumentParser]:
    found = arguments.program()._subparsers._group_actions[0].choices
    for parser in found.values():
        if parser.arguments_module:
            import_module(parser.arguments_module).add_arguments(parser)
    return found


def cases() -> list[tuple[str, str, str]]:
    paths = [
        (command, action.option_strings[0] if action.option_strings else action.metavar)
        for command, parser in parsers().items()
        for action in parser._actions
        if action.metavar in {"FILE", "URL|FILE", "DIR", "SCENARIO", "FILE.py:CLASS"}
    ]
    return [
        (command, name, form)
        for command, name in paths
        for form in FORMS
        # A whole demo takes long, and a site needs downloads. Other tests run those.
        if name not in {"--keep", "--site"} or form not in kind_of(command, name).works
        if (command, name) != ("try-deploy", "--cluster")  # beside --with, it is not read
    ]


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.fixture(scope="module")
def site(tmp_path_factory) -> Generator[dict[str, object]]:
    """A running log, a running decision, and a sample of each kind of file."""
    root = tmp_path_factory.mktemp("site")
    tls = f'[tls]\nauthority = "{root}/ca.pem"\ncertificate = "{root}/{{node}}.pem"\n'
    tls += f'key = "{root}/{{node}}.key"\n'
    with free_addresses(4) as (log, decision, idle, lab), ExitStack() as stack:
        for name, address in {"log": log, "decision": decision, "idle": idle}.items():
            mode = "decision" if name == "decision" else "log"
            text = f'cluster = "{name}"\nmode = "{mode}"\n[nodes.A]\naddress = "{address}"\n'
            (root / f"{name}.toml").write_text(text + tls)
        cluster = ["--cluster", f"{root}/log.toml"]
        access = f'[access]\nauthority = "{root}/tokens.pem"\nrevoked = "{root}/revoked.txt"\n'
        (root / "access.toml").write_text((root / "log.toml").read_text() + access)
        assert main(["certs", *cluster]) == 0
        assert main(["certs", "--cluster", f"{root}/access.toml"]) == 0
        for name, address in {"log": log, "decision": decision}.items():
            words = [f"{root}/{name}", "--node", "A", "--cluster", f"{root}/{name}.toml"]
            assert main(["init", *words]) == 0
            node = forked.start(["node", *words], root)
            stack.callback(node.join)
            stack.callback(node.kill)
            poll(lambda address=address: is_listening(address.port))
        assert main(["put", "tea", "hot", *cluster, "--timeout", str(TIMEOUT)]) == 0
        assert main(["backup", f"{root}/backup", *cluster]) == 0
        shutil.copytree(root / "log", root / "stopped")
        start_half_of_a_pair(root, tls, stack)
        start_classes(root, tls, stack)
        (root / "scenario").write_text(SCENARIO)
        (root / "history").write_text(
            '{"process": 1, "type": "invoke", "f": "read"}\n'
            '{"process": 1, "type": "ok", "value": null}\n'
        )
        (root / "own.py").write_text(
            "from paxos import Acceptor\n"
            "from paxos.state_machine._classes.key_values import KeyValues\n"
            "class Own(Acceptor): pass\n"
        )
        assert main(["grade", f"{root}/student.py:Mine", "--new"]) == 0
        yield {"root": root, "port": lab.port}


def start_classes(root: Path, tls: str, stack: ExitStack) -> None:
    """Run a node with attributes, and one with a database."""
    (root / "classes.py").write_text(
        "from paxos.sqlite import SQLiteStateMachine\n"
        "from paxos.state_machine import TypedStateMachine\n"
        "class Shop(TypedStateMachine): sold: int = 0\n"
        "class Tables(SQLiteStateMachine): migrations = ['create table sales(item)']\n"
    )
    addresses = stack.enter_context(free_addresses(2))
    for name, address in zip(("Shop", "Tables"), addresses, strict=True):
        text = f'cluster = "{name}"\nmode = "log"\nmachine = "classes.py:{name}"\n'
        (root / f"{name}.toml").write_text(f'{text}[nodes.A]\naddress = "{address}"\n{tls}')
        node = forked.start(["node", "--node", "A", "--cluster", f"{root}/{name}.toml"], root)
        stack.callback(node.join)
        stack.callback(node.kill)
        poll(lambda address=address: is_listening(address.port))


def start_half_of_a_pair(root: Path, tls: str, stack: ExitStack) -> None:
    """Leave A running and B stopped, so that B can be repaired."""
    text = 'cluster = "pair"\nmode = "log"\n'
    for name, address in zip("AB", stack.enter_context(free_addresses(2)), strict=True):
        text += f'[nodes.{name}]\naddress = "{address}"\n'
    (root / "pair.toml").write_text(text + tls)
    cluster = ["--cluster", f"{root}/pair.toml"]
    assert main(["certs", *cluster]) == 0
    with ExitStack() as until_first_write:
        for name, lifetime in {"A": stack, "B": until_first_write}.items():
            node = forked.start(["node", "--node", name, *cluster], root)
            lifetime.callback(node.join)
            lifetime.callback(node.kill)
        # Only a leader is sure to have applied all that the other node knows.
        assert main(["transfer", "A", *cluster, "--timeout", str(TIMEOUT)]) == 0
        assert main(["put", "tea", "hot", *cluster, "--timeout", str(TIMEOUT)]) == 0


def prepare(form: str, kind: Kind, root: Path, cwd: Path) -> Path:
    """Return a path of this form."""
    name = kind.sample or "target"
    path = cwd / "directory" / name
    if form != "missing directory":
        path.parent.mkdir()
    if form == "pipe":
        os.mkfifo(path)
    elif form == "symlink":
        path.symlink_to(root / name if kind.sample else cwd / name)
        if kind.is_directory and not kind.sample:
            (cwd / name).mkdir()
    elif form == "read-only directory":
        if kind.sample:
            (shutil.copytree if kind.is_directory else shutil.copy)(root / name, path)
        path.parent.chmod(0o500)
    return Path("-") if form == "dash" else path


def words_with(command: str, name: str, path: Path, site: dict[str, object]) -> list[str]:
    words = [command, *COMMANDS[command].format(**site).split()]
    if command == "grade":
        return [command, f"{path}:Mine"]
    if command in {"call", "node", "try-deploy"} and name == "--with":
        return [*words, name, f"{path}:KeyValues"]
    if name == "--with":
        if command == "backup":
            return [*words, "--data-dir", f"{site['root']}/stopped", name, f"{path}:KeyValues"]
        if command == "explore":
            words = [command, "--nodes", "1"]
        return [*words, name, f"{path}:Own"]
    if name.startswith("--"):
        return [*words, name, str(path), *PROGRAMS.get(command, [])]
    words[2 if (command, name) == ("restore", "DIR") else 1] = str(path)
    return words


def run(words: list[str], cwd: Path, stdin: Path | str = os.devnull) -> int:
    process = forked.start(words, cwd, stdin)
    try:
        if started := RUN_UNTIL_STOPPED.get(words[0]):
            poll(lambda: started in (cwd / "out").read_bytes() or not process.is_alive())
            if process.is_alive():
                if words[0] == "lab":  # it handles Ctrl-C only once it serves
                    urlopen(f"http://127.0.0.1:{words[words.index('--port') + 1]}").close()
                os.kill(process.pid, signal.SIGINT)
        process.join(TIMEOUT)
        return process.exitcode
    finally:
        process.kill()


def test_the_parametrized_tests_cover_every_command() -> None:
    assert COMMANDS.keys() == parsers().keys()


@pytest.mark.long
@pytest.mark.parametrize(("command", "name", "form"), cases())
def test_a_path_works_or_is_refused_in_one_line(command, name, form, site, tmp_path) -> None:
    kind = kind_of(command, name)
    sample, written = site["root"] / kind.sample, tmp_path / "target"
    path = prepare(form, kind, site["root"], tmp_path)
    with ExitStack() as stack:
        if form == "pipe" and not kind.is_directory:
            ends = (sample, path) if kind.sample else (path, written)
            copy = ["dd", f"if={ends[0]}", f"of={ends[1]}"]
            other_end = stack.enter_context(subprocess.Popen(copy, stderr=subprocess.DEVNULL))
            stack.callback(other_end.kill)
        stdin = sample if form == "dash" and sample.is_file() else os.devnull
        code = run(words_with(command, name, path, site), tmp_path, stdin)
        errors = (tmp_path / "err").read_text()
        assert "Traceback" not in errors
        assert not (tmp_path / "-").exists()
        if form not in kind.works:
            assert (code in {1, 2}, errors.count("\n")) == (True, 1), errors
            assert path.name in errors or str(path.parent) in errors
            return
        assert code == kind.exit_code, errors
        if command == "grade":
            assert "0 of 5 stages passed" in (tmp_path / "out").read_text()
        if form == "pipe":
            assert other_end.wait(TIMEOUT) == 0
    assert path.is_symlink() == (form == "symlink")
    if not kind.sample and not kind.is_directory:
        written = tmp_path / "out" if form == "dash" else written
        if command == "backup":
            assert read_backup(written).cluster == "log"
        else:
            start = {"--svg": "<svg", "--mermaid": "sequenceDiagram", "--save": "cluster "}[name]
            assert start in written.read_text()
            assert "see it in the browser" not in written.read_text()
    assert not [*tmp_path.rglob(".paxos-partial-*")]


@pytest.mark.long
@pytest.mark.parametrize(
    ("command", "closed"), [*((name, ">&-") for name in COMMANDS), ("node", "<&- >&- 2>&-")]
)
def test_a_command_works_with_standard_output_closed(command, closed, site, tmp_path) -> None:
    words = [*COMMANDS[command].format(**site).split(), *PROGRAMS.get(command, [])]
    shell = ["sh", "-c", f'exec "$@" {closed}', "sh", sys.executable, "-m", "paxos", command]
    with subprocess.Popen([*shell, *words], cwd=tmp_path, stderr=subprocess.PIPE) as process:
        try:
            if command == "node":
                idle = ["--cluster", f"{site['root']}/idle.toml", "--timeout", str(TIMEOUT)]
                assert main(["put", "tea", "hot", *idle]) == 0
                process.terminate()
            elif command == "lab":
                poll(lambda: is_listening(site["port"]))
                urlopen(f"http://127.0.0.1:{site['port']}").close()
                process.send_signal(signal.SIGINT)
            _, errors = process.communicate(timeout=TIMEOUT)
        finally:
            process.kill()
    assert (process.returncode, b"Traceback" in errors) == (0, False), errors


@pytest.mark.parametrize(
    ("words", "stream"),
    [
        ("backup -", "stdout"),
        ("backup /dev/stdout", "stdout"),
        ("replay 01 --svg -", "stdout"),
        ("restore - new --node A", "stdin"),
        ("inspect -", "stdin"),
        ("check - --model register", "stdin"),
    ],
)
def test_a_file_on_a_closed_stream_is_refused(words, stream, monkeypatch, capsys) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(sys, stream, None)
        with pytest.raises(SystemExit, match="2"):
            main(words.split())
    assert f"{stream} is closed" in capsys.readouterr().err


@pytest.mark.parametrize("words", ["backup - --json", "replay 01 --svg - --mermaid -"])
def test_standard_output_takes_only_one_document(words, capsys) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(words.split())
    assert "standard output can carry only one file" in capsys.readouterr().err


@pytest.mark.long
@pytest.mark.parametrize("source", [[], ["--data-dir", "stopped"]])
def test_a_backup_into_a_pipe_without_a_reader_fails(source, site) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    command = [sys.executable, "-m", "paxos", "backup", "-", "--cluster", "log.toml", *source]
    done = subprocess.run(
        command, cwd=site["root"], stdout=writer, stderr=subprocess.PIPE, check=False
    )
    os.close(writer)
    assert (done.returncode, done.stderr) == (1, b"paxos: [Errno 32] Broken pipe\n")


@pytest.mark.long
def test_a_node_puts_no_data_directory_beside_a_cluster_file_on_stdin(site, tmp_path) -> None:
    words = ["node", "--node", "A", "--cluster", "/dev/stdin"]
    assert run(words, tmp_path, site["root"] / "idle.toml") == 1
    assert "name the data directory" in (tmp_path / "err").read_text()


@pytest.mark.parametrize("own", ['<svg xmlns="http://www.w3.org/2000/svg"/>', "# Notes\n  tea\n"])
def test_a_diagram_keeps_an_unrelated_file_but_no_earlier_diagram(tmp_path, own):
    file = tmp_path / "picture.svg"
    file.write_text(own)
    for story in "01", "02":
        assert main(["replay", story, "--svg", str(file)]) == 0
    assert [kept.read_text() for kept in tmp_path.glob("*.kept*")] == [own]
