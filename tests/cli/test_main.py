"""The `paxos` entry point: startup time, help, and usage errors."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Generator
from pathlib import Path

import pytest

import paxos
from paxos import MisuseError, cli
from paxos.cli import main
from paxos.cli._arguments import program
from paxos.cli._demo import decision
from paxos.runtime._decision import server

Capture = pytest.CaptureFixture[str]

COMMANDS = (
    *("demo", "init", "node", "decide", "activate", "status", "inspect"),
    *("rules", "replay", "sim", "explore"),
)
WORLDS = ("paxos.runtime", "paxos.proof.sim", "paxos.proof.verify", "paxos.cli._demo", "asyncio")


def test_the_cli_prints_its_version(capsys: Capture) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["--version"])
    assert (ended.value.code, capsys.readouterr().out) == (0, f"paxos {paxos.__version__}\n")


@pytest.mark.parametrize("json", [(), ("--json",)])
def test_a_full_disk_on_stdout_gives_a_one_line_error(
    json: tuple[str, ...], monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    with Path("/dev/full").open("w") as full:
        monkeypatch.setattr(sys, "stdout", full)
        assert main(["rules", *json]) == 1
    assert capsys.readouterr().err == "paxos: [Errno 28] No space left on device\n"


@pytest.fixture
def signals() -> Generator[None]:
    """Restore the SIGTERM handler."""
    before = signal.getsignal(signal.SIGTERM)
    yield
    signal.signal(signal.SIGTERM, before)


@pytest.mark.usefixtures("signals")
def test_sigterm_stops_a_node_that_is_still_loading(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first process of a container ignores signals without a handler."""
    monkeypatch.setattr(cli, "import_module", lambda _: signal.raise_signal(signal.SIGTERM))
    with pytest.raises(SystemExit) as ended:
        main(["node", "x"])
    assert ended.value.code == 0


@pytest.mark.usefixtures("signals")
def test_sigterm_stops_a_node_that_is_slow_to_open_its_data_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, has_ended = tmp_path / "cluster.toml", threading.Event()
    cluster.write_text('cluster = "shop"\n[nodes.A]\naddress = "127.0.0.1:7000"')

    def hang(*_: object) -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        has_ended.wait()
        raise MisuseError("nobody waits for this folder any more")

    monkeypatch.setattr(server, "open_store", hang)
    with pytest.raises(SystemExit) as ended:
        main(["node", "x", "--cluster", str(cluster)])
    has_ended.set()
    assert ended.value.code == 0


@pytest.mark.parametrize("word", ["--help", "help"])
def test_help_names_every_command(word: str, capsys: Capture) -> None:
    with pytest.raises(SystemExit) as ended:
        main([word])
    assert ended.value.code == 0
    said = capsys.readouterr().out
    for name in COMMANDS:
        assert f"\n    {name} " in said


def test_help_lists_each_command_in_exactly_one_group() -> None:
    parser = program()
    sections = parser.format_help().split("\n\n")[3:-1]
    titles = [section.partition(":\n")[0] for section in sections]
    listed = re.findall(r"(?m)^    ([\w-]+)\s", "\n".join(sections))
    assert titles == [
        "use a cluster",
        "operate a cluster",
        "deploy your own class",
        "learn and check Paxos",
        "use the separate key-value store",
    ]
    assert sorted(listed) == sorted(parser.subcommands)


def test_each_command_is_the_same_if_unrelated_ones_are_left_out() -> None:
    everything = program().subcommands
    for name, command in everything.items():
        related = program(name).subcommands
        assert len(related) < len(everything)
        assert related[name].format_help() == command.format_help()


def test_import_and_help_load_no_heavy_modules() -> None:
    """Each command imports what it needs, so that `--help` is fast."""
    program = (
        "import sys, paxos\n"
        "print([name for name in ('paxos.cli', 'rich') if name in sys.modules])\n"
        "try: from paxos.cli import main; main(['--help'])\n"
        "except SystemExit: pass\n"
        f"print([name for name in {WORLDS!r} if name in sys.modules])\n"
    )
    said = subprocess.check_output([sys.executable, "-c", program], text=True).splitlines()
    assert (said[0], said[-1]) == ("[]", "[]")


def test_all_modules_can_be_imported_on_windows() -> None:
    """No node runs there, but clients do, and everything that only computes."""
    of_unix = re.compile(r"^(import|from) (fcntl|grp|posix|pwd|resource|termios)\b", re.MULTILINE)
    source = Path(paxos.__file__).parent
    needing = [path.name for path in source.rglob("*.py") if of_unix.search(path.read_text())]
    assert needing == []


def test_help_states_the_limits_of_the_demo(capsys: Capture) -> None:
    with pytest.raises(SystemExit):
        main(["demo", "--help"])
    assert f"{decision.MIN_NODES} to {decision.MAX_NODES} (default: 5)" in capsys.readouterr().out


def test_running_without_a_command_lists_the_commands_and_exits_with_two(capsys: Capture) -> None:
    with pytest.raises(SystemExit) as ended:
        main([])
    assert ended.value.code == 2
    said = capsys.readouterr().err
    for name in COMMANDS:
        assert f"\n    {name} " in said


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("explore --nodes 0", "'0' is not an integer >= 1"),
        ("put options --verbose", "put -- before text that starts with a dash"),
        ("put options tea --verbose", "put -- before text that starts with a dash"),
        ("decide -x", "put -- before text that starts with a dash"),
        ("demo --value -x", "if its value starts with a dash, write = "),
        ("explore --svg missing/run.svg", "there is no directory missing"),
        ("explore --save .", "is a directory: name a file in it"),
        ("sim --save pyproject.toml/runs", "is not a directory"),
    ],
)
def test_an_invalid_argument_is_explained_in_one_line(
    words: str, reason: str, capsys: Capture
) -> None:
    with pytest.raises(SystemExit) as ended:
        main(words.split())
    said = capsys.readouterr().err
    assert (ended.value.code, said.count("\n")) == (2, 1)
    assert reason in said


def test_usage_errors_are_printed_as_json_on_request(capsys: Capture) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["put", "tea", "--json"])
    assert ended.value.code == 2
    said = capsys.readouterr()
    answer = json.loads(said.out)
    assert answer == {"ok": False, "error": said.err.removesuffix("\n")}
    assert "required: VALUE" in answer["error"]


def test_known_options_are_not_mistaken_for_text_arguments(capsys: Capture) -> None:
    with pytest.raises(SystemExit):
        main(["put", "tea", "--timeout=5", "--cluster", "shop.toml"])
    assert "required: VALUE. See `paxos put --help`" in capsys.readouterr().err
