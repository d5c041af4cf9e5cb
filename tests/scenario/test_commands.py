"""Each command and macro round-trips through its line of text."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos.errors import MisuseError
from paxos.messages import Envelope, Identity, Prepare, ProposalID
from paxos.proof.scenario.cluster import CLUSTER_NAME
from paxos.proof.scenario.commands import (
    FORMS,
    Amid,
    At,
    Command,
    ConnectOnly,
    Crash,
    Cut,
    Deliver,
    DeliverAll,
    Ending,
    Fail,
    Finish,
    Free,
    Hang,
    Heal,
    Isolate,
    Lose,
    LoseAll,
    Macro,
    Persist,
    ProposeValue,
    Restart,
    Rot,
    RunUntilQuiet,
    SetClock,
    Show,
    TickNode,
    Timeout,
    Timer,
    Wipe,
    parse,
)
from scenario.test_words import envelopes, node_ids, seconds, values

OF_A_NODE = (TickNode, Timeout, Persist, Finish, Hang, Free, Rot, Wipe, Restart)

commands: st.SearchStrategy[Command] = st.one_of(
    st.builds(ProposeValue, node_ids, values),
    st.builds(Deliver, envelopes),
    *(st.builds(kind, node_ids) for kind in OF_A_NODE),
    st.builds(Timer, node_ids, st.sampled_from(["round", "answer-of-B"])),
    st.builds(At, seconds),
    st.builds(
        SetClock, node_ids, st.floats(min_value=1e-300, max_value=1e300), st.none() | seconds
    ),
    st.builds(Fail, node_ids, st.sampled_from(["io", "full", "short"])),
    st.builds(Crash, node_ids, st.sampled_from(Ending), st.none() | st.integers(1, 9)),
)


@settings(max_examples=50)
@given(commands | st.builds(Amid, st.integers(0, 99), commands))
def test_every_command_round_trips(command: Command) -> None:
    line = str(command)
    assert "\n" not in line
    assert parse(line) == command


PREPARE = Envelope(Identity(CLUSTER_NAME, "A", "1"), "B", Prepare(ProposalID(1, "A")))
AB, BA = ("A", "B"), ("B", "A")
MEANT: dict[str, Command | Macro] = {
    "propose A x": ProposeValue("A", "x"),
    "deliver A>B prepare 1.A": Deliver(PREPARE),
    "timer A round": Timer("A", "round"),
    "at 0.35": At(0.35),
    "  at   1  ": At(1.0),
    "clock A 2.0": SetClock("A", 2.0),
    "clock A 2.0 5000.0": SetClock("A", 2.0, 5000.0),
    "fail A short": Fail("A", "short"),
    "amid 3 crash A": Amid(3, Crash("A")),
    "crash A": Crash("A", Ending.KILL_WRITTEN),
    "crash A kill written": Crash("A", Ending.KILL_WRITTEN),
    "crash A power old": Crash("A", Ending.POWER_OLD),
    "crash A power torn": Crash("A", Ending.POWER_TORN),
    "crash A opening 1 kill": Crash("A", Ending.KILL_WRITTEN, 1),
    "tear A": Crash("A", Ending.POWER_TORN),
    "run": RunUntilQuiet(),
    "run 0.5": RunUntilQuiet(0.5),
    "deliver all to A": DeliverAll("A"),
    "cut A-B C>A": Cut((AB, BA, ("C", "A"))),
    "isolate C": Isolate("C"),
    "connect only A-B": ConnectOnly((AB, BA)),
    "connect only": ConnectOnly(()),
    "heal": Heal(),
    "heal A>B": Heal((AB,)),
    "lose A>B prepare 1.A": Lose(PREPARE),
    "lose all": LoseAll(),
    "lose all to B": LoseAll(None, "B"),
    "lose all from A to B": LoseAll("A", "B"),
    "show": Show(),
    "show A": Show("A"),
}


def test_each_line_parses_to_the_expected_command() -> None:
    assert {line: parse(line) for line in MEANT} == MEANT


REFUSED = {
    "": "'' is not a command: expected one of propose, deliver, tick",
    "explode A": "'explode' is not a command: expected one of",
    "propose A": "write propose NODE VALUE",
    "propose A x y": "write propose NODE VALUE",
    "propose A>B x": "is not a node ID",
    "deliver A>B": "write deliver SENDER>RECIPIENT MESSAGE",
    "deliver A>B prepare x": "not a proposal ID",
    "deliver all from A": "write deliver all to NODE",
    "at noon": "not a number of seconds",
    "clock A 0": "the rate of a clock must be more than 0",
    "clock A 1 2 3": "write clock NODE RATE [AHEAD]",
    "fail A badly": "write fail NODE io|full|short",
    "crash A power off": "'power off' is not a crash: use kill, kill unwritten, power",
    "crash A opening": "'' is not a whole number",
    "crash A opening 0 kill": "are counted from 1",
    "amid A crash B": "'A' is not a whole number",
    "restart": "write restart NODE",
    "run -1": "cannot run for a negative time",
    "run 1 2": "write run [SECONDS]",
    "cut": "write cut A>B|A-B",
    "cut A": "'A' is not a link: write A>B for one way, A-B for both",
    "cut A>": "is not a node ID",
    "connect A-B": "write connect only",
    "lose": "write lose SENDER>RECIPIENT MESSAGE",
    "lose all of it": "write lose",
    "lose all from A from B": "write lose",
    "show A B": "write show [NODE]",
}


@pytest.mark.parametrize("line", REFUSED)
def test_an_invalid_line_is_refused_with_the_valid_alternatives(line: str) -> None:
    with pytest.raises(MisuseError) as refused:
        parse(line)
    assert REFUSED[line] in str(refused.value)


def test_every_form_begins_with_its_verb() -> None:
    assert all(form.form.split()[0] == verb for verb, form in FORMS.items())


def test_only_power_cuts_lose_unsynced_data() -> None:
    cuts = [ending for ending in Ending if ending.is_power_cut]
    assert cuts == [Ending.POWER_OLD, Ending.POWER_NEW, Ending.POWER_TORN]
