"""No name or message from a client begins a line of a log, or of a command's text."""

import json
import logging
import re
import sys

import pytest

from docs.pages import ROOT
from paxos import blocking
from paxos._printable import LOGGERS, escape_record
from paxos.cli import main
from paxos.cli._shell.logs import JSONLines
from paxos.cli._shell.terminal import PrintableFormatter, with_indented_lines
from support.hosts import Hosts, poll

FORGED = "x\nforged\rforged\u2028forged\x0bforged\x85forged"


def forged_lines(text):
    return [line for line in text.splitlines() if line.lstrip().startswith("forged")]


def test_every_logger_of_the_project_is_escaped():
    files = [*ROOT.glob("src/paxos/**/*.py"), *ROOT.glob("apps/*/src/**/*.py")]
    names = re.findall(r'getLogger\("(paxos.*?)"\)', "".join(file.read_text() for file in files))
    assert set(names) == {*LOGGERS, "paxos.testing"}  # which logs a report of several lines


def log_everything(logger):
    logger.warning(FORGED)
    logger.warning("the lock %s is lost", FORGED)
    logger.warning("%(name)s", {"name": FORGED})
    error = ValueError(FORGED)
    error.__cause__ = OSError(FORGED)
    logger.error("a callback failed", exc_info=error)


@pytest.mark.parametrize("name", LOGGERS)
def test_a_handler_of_the_application_gets_no_forged_line(name, caplog):
    log_everything(logging.getLogger(name))
    assert caplog.text.count("x\\nforged") == 5
    assert not forged_lines(caplog.text)


def test_the_text_log_escapes_the_records_of_the_application_too(caplog):
    log_everything(logging.getLogger("shop"))
    for record in caplog.records:
        assert not forged_lines(PrintableFormatter().format(record))


@pytest.mark.parametrize("place", ["itself", "cause", "context", "group"])
@pytest.mark.parametrize("note", [FORGED, f" {FORGED}", f"x\n {FORGED}"], ids=ascii)
def test_no_exception_of_a_traceback_forges_a_line_with_a_note(place, note, caplog):
    noted = ValueError(FORGED.replace("\n", " "))
    noted.add_note(note)
    error = {"itself": noted, "group": ExceptionGroup("tasks", [noted])}.get(place, OSError())
    if place in {"cause", "context"}:
        setattr(error, f"__{place}__", noted)
    logging.getLogger("paxos.runtime").error("a callback failed", exc_info=error)
    assert "x\\nforged" in caplog.text
    assert not forged_lines(caplog.text)
    assert noted.__notes__ == [note]


def test_an_ordinary_traceback_is_left_to_the_formatter():
    error = ValueError("no")
    error.add_note("in command buy")
    record = logging.makeLogRecord({"exc_info": (ValueError, error, None)})
    escape_record(record)
    assert record.exc_text is None


def test_the_json_log_has_the_exact_message(caplog):
    logging.getLogger("paxos.runtime").warning("%s", FORGED)
    assert json.loads(JSONLines().format(caplog.records[0]))["message"] == FORGED


def test_an_ordinary_record_keeps_its_arguments(caplog):
    logging.getLogger("paxos.runtime").warning("%s stops", "A")
    assert caplog.records[0].args == ("A",)


def test_an_error_keeps_only_the_lines_of_indented_code():
    assert with_indented_lines("a:\n\n  b\n  c\nd\n\ne") == "a:\n\n  b\n  c\\nd\\n\\ne"


APP = """
from paxos.state_machine import CommandError, Timers, TypedStateMachine, command, query

class Shop(TypedStateMachine):
    timers: Timers

    @command
    def crash(self, text: str) -> None:
        raise ValueError(text)

    @command
    def reject(self, text: str) -> None:
        raise CommandError(text)

    @command
    def later(self, text: str) -> None:
        self.timers.set(text, 0, Shop.crash.call(text))
        self.timers.set(1, 0, Shop.reject.call(text))

    @query
    def look(self, text: str) -> None:
        raise ValueError(text)
"""


@pytest.mark.long
def test_no_command_and_no_log_of_a_real_node_has_a_forged_line(tmp_path, monkeypatch, capsys):
    def paxos(*words):
        main(words)
        return "".join(capsys.readouterr())

    with Hosts.of(tmp_path, "A") as hosts:
        monkeypatch.chdir(hosts.path("A"))
        monkeypatch.setattr(sys, "path", list(sys.path))
        hosts.path("A", "forging.py").write_text(APP)
        hosts.start("A", "paxos node --node A --with forging.py:Shop")
        hosts.wait_until_healthy()
        capsys.readouterr()
        call = "call", "--timeout", "60", "--with", "forging.py:Shop"
        texts = {name: paxos(*call, name, FORGED) for name in ("crash", "reject", "later", "look")}
        poll(lambda: "Failed timers: 2" in paxos("timers"))
        with blocking.connect("cluster.toml") as cluster, cluster.lock(FORGED):
            cluster.dict[str, str](FORGED).set(FORGED, FORGED)
            texts["get"] = paxos("objects", "get", FORGED)
            for words in ("locks", "objects list", "timers", "status", "inspect shop-A"):
                texts[words] = paxos(*words.split())
        texts["log"] = hosts.log_of("A")
    assert not {name: lines for name, text in texts.items() if (lines := forged_lines(text))}
    quoting = {name for name, text in texts.items() if "x\\nforged" in text}
    assert quoting >= {"reject", "look", "get", "locks", "objects list", "timers"}
    assert "forged" not in texts["log"]
