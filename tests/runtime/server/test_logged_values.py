"""No message that a node logs has a stored value or an argument."""

import logging
import os
import sqlite3
from contextlib import closing, suppress
from typing import ClassVar

import pytest

from paxos import PaxosError
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import MachineError, Timers, TypedStateMachine, command, query
from paxos.state_machine._errors import words
from paxos.state_machine._privacy import for_log, without_message
from paxos.testing import LocalCluster

VALUE = "hunter2"


def fail(secret):
    try:
        int(secret)
    except ValueError as cause:
        error = KeyError(secret)
        error.add_note(secret)
        raise ExceptionGroup(secret, [error]) from cause


class Accounts(TypedStateMachine):
    count: int = 0
    timers: Timers

    @command
    def sign_up(self, secret: str) -> None:
        fail(secret)

    @command
    def misfit(self, secret: str) -> None:
        self.count = secret

    @command
    def later(self, secret: str) -> None:
        self.timers.set(secret, 0, Accounts.sign_up.call(secret))

    @query
    def look(self, secret: str) -> None:
        fail(secret)


class ClassicAccounts(Accounts):
    runs_on_every_node = True


class Tables(SQLiteStateMachine):
    migrations: ClassVar = ["create table users(name text)"]

    @command
    def sign_up(self, secret: str) -> None:
        self.db.execute("insert into users values (json_extract('{}', ?))", (secret,))


@pytest.mark.parametrize(
    ("cls", "name"),
    [
        *[
            (cls, name)
            for cls in (Accounts, ClassicAccounts)
            for name in ("sign_up", "misfit", "later", "look")
        ],
        (Tables, "sign_up"),
    ],
)
def test_a_failed_call_is_logged_by_its_name_alone(cls, name, caplog):
    caplog.set_level(logging.DEBUG)
    with LocalCluster(cls, nodes="A") as cluster:
        call = getattr(cls, name).call(VALUE)
        with suppress(PaxosError):
            cluster.ask(call) if name == "look" else cluster.call(call)
        cluster.sleep(2)
    assert name.replace("later", "sign_up") in caplog.text
    assert VALUE not in caplog.text
    assert not any(VALUE in repr(record.exc_info) for record in caplog.records)


@pytest.mark.parametrize("call", [Accounts.sign_up.call(VALUE), Accounts.look.call(VALUE)])
def test_the_caller_gets_the_message_and_the_log_gets_the_caller(call, caplog):
    with LocalCluster(Accounts, nodes="A") as cluster:
        cluster.call(Accounts.later.call("first"))
        cluster.sleep(61)  # the timer's error would hide a repetition
        with pytest.raises(PaxosError, match=VALUE):
            cluster.ask(call) if call.kind == "query" else cluster.call(call)
    assert f"(pid {os.getpid()})" in caplog.records[-1].getMessage()


def test_the_log_has_the_classes_and_the_frames(caplog):
    with LocalCluster(Accounts, nodes="A") as cluster, suppress(PaxosError):
        cluster.call(Accounts.sign_up.call(VALUE))
    for text in "ExceptionGroup", "KeyError", "ValueError", "int(secret)", "in sign_up":
        assert text in caplog.text


class TakenError(Exception):
    pass


class Taken(TypedStateMachine):
    @command
    def take(self) -> None:
        raise TakenError


def test_a_caller_in_the_node_s_process_still_gets_the_real_class():
    with LocalCluster(Taken, nodes="A") as cluster, pytest.raises(TakenError):
        cluster.call(Taken.take.call())


def test_the_reason_of_a_stop_has_only_the_class_of_each_cause():
    inner = MachineError(f"the snapshot failed: {words(KeyError(VALUE))}")
    inner.__cause__ = KeyError(VALUE)
    outer = MachineError(f"stopping: {words(inner)}")
    outer.__cause__ = inner
    assert for_log(str(outer), outer) == "stopping: MachineError: the snapshot failed: KeyError"


def test_what_describes_the_host_or_the_code_stays():
    assert without_message(OSError(28, "full", VALUE)) == "OSError: ENOSPC"
    assert without_message(ImportError("no module x")) == "ImportError: no module x"
    with pytest.raises(sqlite3.Error) as caught, closing(sqlite3.connect(":memory:")) as database:
        database.execute("select json_extract('{}', ?)", (VALUE,))
    assert without_message(caught.value) == "OperationalError: SQLITE_ERROR"
