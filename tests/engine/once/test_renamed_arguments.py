"""`StoredAs` also holds for the arguments and results of calls between old and new code."""

from collections import deque
from copy import copy
from dataclasses import dataclass
from typing import Annotated

import pytest
from pydantic import BaseModel

from paxos import MisuseError
from paxos.state_machine import StoredAs, Timers, TypedStateMachine, command, query
from paxos.testing import LocalCluster


@dataclass
class Old:
    title: str = ""


@dataclass
class New:
    subject: Annotated[str, StoredAs("title")] = ""


class NewModel(BaseModel):
    subject: Annotated[str, StoredAs("title")] = ""


def ticket(record, text):
    return record(title=text) if record is Old else record(subject=text)


def desk(record, *, is_classic=False):
    class Desk(TypedStateMachine):
        runs_on_every_node = is_classic
        tickets: list[record]
        timers: Timers

        @command
        def add(self, ticket: record) -> record:
            self.tickets.append(ticket)
            return ticket

        @command
        def add_later(self, ticket: record) -> None:
            self.timers.set("later", 60, Desk.add.call(ticket))

        @query
        def listed(self) -> list[record]:
            return self.tickets

    return Desk


@pytest.mark.parametrize("of_node", [Old, New, NewModel])
@pytest.mark.parametrize("of_client", [Old, New, NewModel])
def test_a_client_and_a_node_agree_across_a_rename(of_node, of_client):
    calls, given = desk(of_client), ticket(of_client, "tea")
    with LocalCluster(desk(of_node), nodes="A") as cluster:
        assert cluster.call(calls.add.call(given)) == given
        assert cluster.ask(calls.listed.call()) == [given]


def test_a_timer_of_old_code_runs_after_a_rename():
    old, new = desk(Old), desk(New)
    with LocalCluster(old, nodes="A") as cluster:
        cluster.call(old.add_later.call(Old("tea")))
        cluster.stop("A")
        cluster.start("A", machine=new)
        cluster.sleep(70)
        assert cluster.ask(new.listed.call()) == [New("tea")]


def test_a_classic_class_still_answers_with_the_names_of_its_attributes():
    classic = desk(New, is_classic=True)
    with LocalCluster(classic, nodes="A") as cluster:
        assert cluster.call(classic.add.call(New("tea"))) == New("tea")


def test_a_copied_call_decodes_a_stored_name():
    call = copy(desk(New).add.call(New("tea")))  # as for another process
    assert call.decode(b"\x81\xa5title\xa3tea") == New("tea")


def test_a_parameter_can_be_renamed_and_hold_records_in_any_container():
    class Before(TypedStateMachine):
        @query
        def first(self, line: deque[Old]) -> str:
            return line[0].title

    class After(TypedStateMachine):
        @query
        def first(self, waiting: Annotated[deque[New], StoredAs("line")]) -> str:
            return waiting[0].subject

    assert After.first.call(deque([New("tea")])) == Before.first.call(deque([Old("tea")]))
    with LocalCluster(After, nodes="A") as cluster:
        assert cluster.ask(Before.first.call(deque([Old("tea")]))) == "tea"


def test_two_parameters_cannot_have_one_stored_name():
    with pytest.raises(MisuseError, match="stored as 'a'"):

        class Twice(TypedStateMachine):
            @query
            def add(self, a: int, b: Annotated[int, StoredAs("a")]) -> int:
                return a + b
