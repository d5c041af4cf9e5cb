"""After a crash, a node records which command it is running, and `paxos inspect` shows it."""

import shutil
from contextlib import closing, suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest
from msgspec import msgpack

from paxos.cli import main
from paxos.cli._host import entries as _entries
from paxos.log.entries import Commands
from paxos.runtime import serve_log
from paxos.runtime._data_dir import running
from paxos.runtime._data_dir.inspect import LAST_ENTRIES
from paxos.runtime._data_dir.running import RUNNING_FILE, CrashWatch, unfinished_call
from paxos.state_machine import CommandError, MachineError, Replica, TypedStateMachine, command
from paxos.state_machine._calls.sessions import ClientRequest, encode_request
from paxos.state_machine._replica.tracing import RunningCall
from runtime.event_loop import in_event_loop
from runtime.log_loopback import log_loopback
from support.command_line import told
from support.hosts import poll

FIXTURE = Path(__file__).parents[1] / "fixtures" / "running-1"
ERRORS = {"rejected": CommandError, "bug": KeyError, "secret": MemoryError}


class Vault(TypedStateMachine):
    runs_on_every_node = True

    @command
    def unlock(self, password: str) -> None:
        if password in ERRORS:
            raise ERRORS[password]("no")


class Safe(TypedStateMachine):
    codes: list[str]

    @command
    def add(self, code: str) -> None:
        if not code:
            raise CommandError("no")
        self.codes.append(code)

    @command
    def find_culprit(self, directory: str) -> str:
        """Return what the next start would say, if the process ended now."""
        return str(unfinished_call(Path(directory)))


def run_node(directory, *passwords, machine=Vault):
    replica = Replica(machine)
    with closing(CrashWatch(replica, directory, None)) as watch, suppress(MachineError):
        watch.end_replay()
        for slot, password in enumerate(passwords):
            request = ClientRequest(None, 0, 0, Vault.unlock.call(password).payload)
            replica.apply(slot, Commands((encode_request(request),)))


def test_only_a_start_after_a_crash_writes_its_commands(tmp_path):
    run_node(tmp_path, "right", "secret")
    assert (tmp_path / RUNNING_FILE).read_bytes() == b""
    run_node(tmp_path, "right", "secret")
    assert (tmp_path / RUNNING_FILE).read_bytes() == FIXTURE.read_bytes()


def test_each_start_names_the_call_without_arguments_until_it_has_run(tmp_path, caplog):
    shutil.copy(FIXTURE, tmp_path / RUNNING_FILE)
    run_node(tmp_path, "right")
    run_node(tmp_path, "right", "right")
    run_node(tmp_path)
    assert caplog.text.count("ended while it ran unlock (slot 1, command 0)") == 2
    assert "secret" not in repr([vars(record) for record in caplog.records])


def test_the_bytes_of_an_untyped_command_are_not_logged():
    assert str(RunningCall(1, 0, is_timer=False, command=b"secret")) == "apply (slot 1, command 0)"


@pytest.mark.parametrize("password", ["right", "rejected", "bug"])
def test_a_call_with_a_result_is_not_blamed(tmp_path, password):
    shutil.copy(FIXTURE, tmp_path / RUNNING_FILE)
    run_node(tmp_path, "right", password)
    assert not (tmp_path / RUNNING_FILE).exists()


def test_a_damaged_file_names_nothing(tmp_path):
    data = FIXTURE.read_bytes()
    for length in range(len(data)):
        for tail in (b"", b"\xff" * len(data)):
            (tmp_path / RUNNING_FILE).write_bytes(data[:length] + tail)
            assert unfinished_call(tmp_path) is None


def test_a_call_that_hangs_is_named_once(tmp_path, monkeypatch, caplog):
    class Hanging(Vault):
        def apply(self, command):
            poll(lambda: caplog.text)
            return b""

    monkeypatch.setattr(running, "CHECK_INTERVAL", 0.001)
    (tmp_path / RUNNING_FILE).touch()
    run_node(tmp_path, "right", machine=Hanging)
    assert caplog.text.count("is still running unlock (slot 0, command 0)") == 1


def test_tracing_ends_once_the_node_works(tmp_path, monkeypatch):
    monkeypatch.setattr(running, "CHECK_INTERVAL", 0.001)
    (tmp_path / RUNNING_FILE).touch()
    replica = Replica(Vault)
    with closing(CrashWatch(replica, tmp_path, None)) as watch:
        watch.end_replay()
        while replica._executor.tracer is not None:
            replica.apply(replica.applied_below, Commands((b"",)))
    assert replica.applied_below >= running.TRACED_INTERVALS


@in_event_loop
async def test_inspect_lists_the_last_entries_with_their_arguments(tmp_path, capsys):
    with log_loopback(tmp_path, "A") as log:
        async with serve_log(log.cluster, tmp_path / "A", Vault), log.client() as client:
            for number in range(LAST_ENTRIES + 1):
                await client.call(Vault.unlock.call(str(number)))
            assert main(["inspect", str(tmp_path / "A"), "--json"]) == 0
    entries = told(capsys)["last_entries"]
    calls = [call for entry in entries for call in entry["commands"]]
    assert len(entries) == LAST_ENTRIES
    assert calls[-2:] == [{"name": "unlock", "arguments": [text]} for text in ("19", "20")]


@in_event_loop
async def test_inspect_lists_what_the_steps_of_a_record_have_changed(tmp_path, capsys):
    with log_loopback(tmp_path, "A") as log:
        async with serve_log(log.cluster, tmp_path / "A", Safe), log.client() as client:
            await client.call(Safe.add.call("1234"))
            with pytest.raises(CommandError):
                await client.call(Safe.add.call(""))
            assert main(["inspect", str(tmp_path / "A"), "--json"]) == 0
    calls = [call for entry in told(capsys)["last_entries"] for call in entry["commands"]]
    assert [call["arguments"] for call in calls if call["name"] == "paxos.record"] == [
        [{"command": "add", "outcome": "answered", "changed": ["codes"]}],
        [{"command": "add", "outcome": "rejected", "changed": []}],
    ]


@in_event_loop
async def test_after_a_crash_a_leader_records_the_command_that_it_runs_once(tmp_path):
    with log_loopback(tmp_path, "A") as log:
        (tmp_path / "A" / RUNNING_FILE).touch()
        async with serve_log(log.cluster, tmp_path / "A", Safe), log.client() as client:
            culprit = await client.call(Safe.find_culprit.call(str(tmp_path / "A")))
            assert culprit.startswith("find_culprit (slot ")
            assert unfinished_call(tmp_path / "A") is None


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ("\x1b[2J\n", r'put("\u001b[2J\n")'),
        (b"a", "put(\"b'a'\")"),
        (float("nan"), 'put("nan")'),
        ({(1, 2): None}, 'put({"(1, 2)": null})'),
        (datetime(2020, 1, 2, tzinfo=UTC), "2020, 1, 2"),
        ("x" * 1000, "xx...)"),
    ],
    ids=["escape", "bytes", "nan", "key", "time", "long"],
)
def test_any_argument_can_be_printed(value, text):
    assert text in _entries._text_of(_entries._described(msgpack.encode(["put", value])))
