"""Text from users and peers never reaches a terminal as control characters."""

from __future__ import annotations

import asyncio
import json
import logging
import sys
import unicodedata
from contextlib import suppress

import pytest

from paxos._printable import printable
from paxos.cli import main
from paxos.cli._shell.output import encode_json
from paxos.cli._shell.terminal import PrintableFormatter
from paxos.runtime import serve_log, write_cluster_file
from paxos.state_machine._classes.key_values import KeyValues
from runtime.event_loop import with_threads
from runtime.log_loopback import log_loopback

HOSTILE = "x\x1b[2J\x9b2J\u202e\x7fy"
UNSAFE = "\x1b[2J", "\x9b", "\u202e", "\x7f"


@pytest.fixture
def screen(capsys, monkeypatch):
    """Return a function that runs a command on a terminal, and returns what it shows."""

    def show(*words: str) -> str:
        with monkeypatch.context() as patch, suppress(SystemExit):
            for stream in (sys.stdout, sys.stderr):
                patch.setattr(stream, "isatty", lambda: True, raising=False)
            main(words)
        return "".join(capsys.readouterr())

    return show


def test_every_control_character_is_escaped_and_other_text_is_kept() -> None:
    controls = "".join(c for c in map(chr, range(0x3000)) if unicodedata.category(c) == "Cc")
    assert printable(controls, keep="").isprintable()
    assert printable("é 茶 👩‍💻 \\x1b\n\t") == "é 茶 👩‍💻 \\x1b\n\t"


def test_json_escapes_control_characters_and_keeps_the_value() -> None:
    assert encode_json(HOSTILE).isprintable()
    assert json.loads(encode_json(HOSTILE)) == HOSTILE


def test_a_log_record_has_no_control_characters() -> None:
    assert PrintableFormatter().format(logging.makeLogRecord({"msg": HOSTILE})).isprintable()


@with_threads
async def test_keys_and_values_are_escaped_on_a_terminal(screen, tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    with log_loopback(tmp_path, "A") as shop:
        write_cluster_file("cluster.toml", shop.cluster)
        async with serve_log(shop.cluster, shop.data_dir("A"), KeyValues):
            assert "paxos objects" in await asyncio.to_thread(screen, "get")
            assert "paxos objects" in await asyncio.to_thread(screen, "get", "flags")
            await asyncio.to_thread(screen, "put", "a\x1b[2J\nb", "c\r\nd")
            assert await asyncio.to_thread(screen, "get") == "a\\x1b[2J\\nb\n"
            assert await asyncio.to_thread(screen, "get", "a\x1b[2J\nb") == "c\\r\nd\n"


@pytest.mark.parametrize(
    "words",
    [
        "rules --{}",
        "rules {}",
        "status --cluster {}",
        "status --cluster cluster.toml",
        "inspect {}",
        "replay scenario",
        "replay scenario --svg {}",
        "replay scenario --mermaid -",
        "check history --model register",
        "check history --model register --json",
    ],
)
def test_arguments_and_files_are_escaped(words, screen, tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    quoted = json.dumps(HOSTILE)
    (tmp_path / "cluster.toml").write_text(f"{quoted} = 1")
    (tmp_path / "scenario").write_text(f"# {HOSTILE}\ncluster node A\n")
    (tmp_path / "history").write_text(
        f'{{"process": {quoted}, "type": "invoke", "f": "read", {quoted}: 1}}\n'
        f'{{"process": {quoted}, "type": "ok", "value": {quoted}}}\n'
    )
    shown = screen(*(word.format(HOSTILE) for word in words.split()))
    assert "2J" in shown
    assert not [text for text in UNSAFE if text in shown]
