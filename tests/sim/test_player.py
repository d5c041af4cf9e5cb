"""Playing scenario files: commands, macros and their transcripts."""

from __future__ import annotations

from copy import deepcopy

import pytest

from paxos.errors import MisuseError
from paxos.proof.scenario import commands
from paxos.proof.scenario.header import parse_opening
from paxos.proof.scenario.trace import Broke, Commanded, Lost
from paxos.proof.scenario.transcript import difference
from paxos.proof.sim.player import PlayedStep, Player, play

OPENING = "cluster node A B C"
PHASE_1 = """
propose A x
deliver A>A prepare 1.A
deliver A>B prepare 1.A
deliver all to A
"""


def player(*lines: str, opening: str = OPENING) -> Player:
    there = Player(parse_opening(opening))
    for line in lines:
        there.perform(line)
    return there


def test_a_file_is_played_and_its_output_written_under_its_commands() -> None:
    played = play("# Story.\n\ncluster node A B\n\npropose A x\n")
    assert played.text == (
        "# Story.\n\n"
        "cluster node A B\n----\nA, B are up; a quorum is 2 of 2\n\n"
        "propose A x\n----\nA saves: prepared 1\nA>A prepare 1.A\nA>B prepare 1.A\n"
    )
    assert played.commands == [commands.ProposeValue("A", "x")]
    assert str(played.cluster) == "cluster node A B"


def test_replaying_a_transcript_reproduces_it() -> None:
    text = play(f"{OPENING}\n\nrun\n{PHASE_1}\nshow\n").text
    assert difference(text, play(text).text) == ""


def test_a_command_that_is_impossible_leaves_no_trace() -> None:
    there = player("propose A x")
    with pytest.raises(MisuseError):
        there.perform("restart A")
    assert there.commands == [commands.ProposeValue("A", "x")]


def test_a_crash_while_opening_the_store_has_its_own_line() -> None:
    there = player("crash A")
    assert there.perform("crash A opening 1") == ["A is down again, amid opening its store"]


def test_a_single_node_cluster_is_described_in_the_singular() -> None:
    assert "A is up; a quorum is 1 of 1" in play("cluster node A\n").text


def test_different_quorum_sizes_are_shown() -> None:
    played = play("cluster node A B C D phase1=3 phase2=2\n")
    assert "A, B, C, D are up; 3 of 4 must promise, 2 of 4 accept" in played.text


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("", "there is no command in this scenario: begin with cluster node A B C"),
        ("# only words\n", "there is no command in this scenario"),
        ("\npropose A x\n", "line 2: a scenario begins with its cluster"),
        (f"{OPENING}\n\npropose A\n", "line 3: 'propose A' is not a command: write propose NODE"),
        (f"{OPENING}\n{OPENING}\n", "line 2: 'cluster' is not a command"),
        (f"{OPENING}\n\npropose D x\n", "line 3: there is no node D"),
        (f"{OPENING}\n\nshow D\n", "line 3: there is no node D: use one of A, B, C"),
        (f"{OPENING}\n\nisolate D\n", "line 3: there is no node D"),
        (f"{OPENING}\n\nlose all to D\n", "line 3: there is no node D"),
        (f"{OPENING}\n\ndeliver all to D\n", "line 3: there is no node D"),
        (f"{OPENING}\n\ncut A-D\n", "A>D is not a link between two of A, B, C"),
        (f"{OPENING}\n\ncut A>A\n", "A>A is not a link between two of A, B, C"),
        (f"{OPENING}\n\nlose A>B prepare 1.A\n", "was never sent"),
        (
            f"{OPENING}\n\npropose A x\nlose A>B prepare 1.A\nlose A>B prepare 1.A\n",
            "line 5: 'A>B prepare 1.A' was already delivered or lost",
        ),
        (
            f"{OPENING}\n\npropose A x\ndeliver B>A promise 1.A nothing\n",
            "was never sent. Not delivered yet: A>A prepare 1.A, A>B prepare 1.A, A>C prepare 1.A",
        ),
        (f"{OPENING}\n\ndeliver A>B prepare 1.A\n", "Not delivered yet: nothing"),
        ("cluster heartbeat A time=abstract\n\nrun 1\n", "line 3: with time=abstract"),
    ],
)
def test_an_error_names_the_line_and_the_valid_alternatives(text: str, complaint: str) -> None:
    with pytest.raises(MisuseError) as refused:
        play(text)
    assert complaint in str(refused.value)


def test_an_error_lists_only_the_first_few_pending_messages() -> None:
    many = player(*(f"propose {n} x" for n in "ABCD"), opening="cluster node A B C D")
    with pytest.raises(MisuseError, match=r"C>D prepare 1\.C, \.\.\.$"):
        many.perform("deliver A>B prepare 2.A")


# Violations.


TWO_VOTES_UNDER_ONE_ID = """
cluster node A B C

propose A x
deliver A>A prepare 1.A
deliver A>B prepare 1.A
deliver all to A
deliver A>B accept 1.A=x

wipe A
restart A
propose A y
deliver A:2>A prepare 1.A
deliver A:2>C prepare 1.A
deliver all to A
deliver A:2>C accept 1.A=y
"""
"""Wiping a proposer's disk makes it reuse a ballot number."""


def test_a_violation_is_reported_in_the_output_with_its_step() -> None:
    played = play(TWO_VOTES_UNDER_ONE_ID)
    assert "BROKEN one-value-an-id: 'x' and 'y' are proposed under one ID, 1.A" in played.text
    broken = played.broken[0]
    assert broken.invariant == "one-value-an-id"
    assert str(played.commands[broken.step]) == "deliver C>A promise 1.A nothing"


def test_a_violation_event_directly_follows_its_cause() -> None:
    played = play(TWO_VOTES_UNDER_ONE_ID)
    kinds = [type(happening).__name__ for happening in played.happenings]
    assert kinds[kinds.index("Broke") - 1] == "Left"
    told = [(h.invariant, h.sentence) for h in played.happenings if isinstance(h, Broke)]
    assert told == [(broken.invariant, broken.sentence) for broken in played.broken]


def test_exercised_invariants_are_reported() -> None:
    reached = {"one-value-an-id", "learns-what-is-chosen", "durable-first"}
    assert play(f"{OPENING}\n\npropose A x\nrun\n").reached == reached
    cut_off = play(f"{OPENING}\n\nhang A\npropose A x\ncrash A kill\nrestart A\n")
    assert cut_off.reached == {"nothing-lost"}


def test_disk_invariants_are_checked() -> None:
    played = play(f"{OPENING} breaks=saved-means-synced\n\npropose A x\ncrash A power\nrestart A\n")
    assert [broken.invariant for broken in played.broken] == ["nothing-lost"]
    assert str(played.commands[played.broken[0].step]) == "restart A"


def test_timing_invariants_are_checked() -> None:
    opening = "cluster heartbeat A B C seed=21 breaks=leader-needs-followers"
    played = play(f"{opening}\n\nrun 0.5\nisolate A\nrun 0.5\n")
    assert {broken.invariant for broken in played.broken} == {"leader-can-commit"}


@pytest.mark.parametrize("rule", ["failed-persist-stops", "failed-sync-is-final"])
def test_a_mutant_may_keep_running_after_its_disk_has_failed(rule: str) -> None:
    played = play(f"{OPENING} breaks={rule}\n\nfail A io\npropose A x\nrun\nshow A\n")
    assert "A has stopped" not in played.text


# Macros.


def test_run_delivers_messages_in_fifo_order_and_shows_each_step() -> None:
    lines = player("propose A x").perform("run")
    delivered = [line for line in lines if not line.startswith(" ")]
    assert delivered[:5] == [
        "deliver A>A prepare 1.A",
        "deliver A>B prepare 1.A",
        "deliver A>C prepare 1.A",
        "deliver A>A promise 1.A nothing",
        "deliver B>A promise 1.A nothing",
    ]
    assert lines[-2:] == [
        "deliver A>C chosen 1.A=x",
        "  C knows that 'x' is chosen, under 1.A",
    ]


def test_run_expands_to_primitive_commands_with_the_same_events() -> None:
    text = "cluster heartbeat A B C\n\npropose A x\ncut A>B\nrun 0.2\ncrash A power\nrun 2\n"
    played = play(text)
    primitives = "\n".join(["cluster heartbeat A B C", *map(str, played.commands)])
    again = play(primitives)
    assert again.commands == played.commands
    assert [h for h in played.happenings if not isinstance(h, Lost)] == list(again.happenings)


def test_run_drops_undeliverable_messages() -> None:
    there = player("cut A>B", "crash C kill", "propose A x")
    lines = there.perform("run")
    assert "A>B prepare 1.A is lost" in lines
    assert "A>C prepare 1.A is lost" in lines
    assert there.perform("run") == []


def test_a_lost_message_can_still_be_delivered_explicitly() -> None:
    there = player("propose A x", "lose A>B prepare 1.A")
    assert there.perform("deliver A>B prepare 1.A")[-1] == "B>A promise 1.A nothing"


def test_run_with_seconds_fires_timers_as_time_passes() -> None:
    lines = player(opening="cluster heartbeat A B C seed=21").perform("run 0.4")
    assert lines[0] == "at 0.335"
    assert "  A leads with ballot 1.A" in lines


def test_time_passes_for_nodes_without_timers() -> None:
    there = player("run 5.0")
    assert there.commands == [commands.At(5.0)]


def test_a_slow_clock_makes_timers_late() -> None:
    there = player("clock A 0.5", opening="cluster heartbeat A")
    there.perform("run 0.5")
    assert not [c for c in there.commands if isinstance(c, commands.TickNode)]
    there.perform("run 0.5")
    assert [c for c in there.commands if isinstance(c, commands.TickNode)]


def test_heartbeats_and_repetitions_are_only_counted() -> None:
    there = player("run 0.4", opening="cluster heartbeat A B C seed=21")
    assert there.perform("run 0.1") == ["(14 more: heartbeats and repetitions)"]


def test_a_run_that_never_ends_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos.proof.sim.player.MAX_STEPS", 300)
    with pytest.raises(MisuseError, match="still busy after 300 steps"):
        player(opening="cluster heartbeat A B C").perform("run 10000")


def test_deliver_all_also_delivers_the_resulting_messages() -> None:
    there = player("propose A x", "deliver A>B prepare 1.A")
    lines = there.perform("deliver all to A")
    assert [line for line in lines if not line.startswith(" ")] == [
        "deliver A>A prepare 1.A",
        "deliver B>A promise 1.A nothing",
        "deliver A>A promise 1.A nothing",
        "deliver A>A accept 1.A=x",
        "deliver A>A accepted 1.A=x",
    ]


def arrives(*lines: str) -> str:
    """Return the nodes that A's Prepare reaches after these lines."""
    there = player(*lines, "propose A x")
    there.perform("run")
    delivered = [c.envelope for c in there.commands if isinstance(c, commands.Deliver)]
    reached = {e.recipient for e in delivered if str(e.message).startswith("Prepare")}
    return "".join(sorted(reached))


@pytest.mark.parametrize(
    ("lines", "reached"),
    [
        ((), "ABC"),
        (("cut A>B",), "AC"),
        (("cut B>A",), "ABC"),
        (("cut A-B A>C",), "A"),
        (("isolate A",), "A"),
        (("isolate C",), "AB"),
        (("connect only A-B",), "AB"),
        (("connect only",), "A"),
        (("isolate A", "connect only A>C"), "AC"),
        (("isolate A", "heal"), "ABC"),
        (("isolate A", "heal A>B"), "AB"),
    ],
)
def test_links_are_cut_and_healed_one_way_or_both(lines: tuple[str, ...], reached: str) -> None:
    assert arrives(*lines) == reached


@pytest.mark.parametrize(
    ("line", "lost"),
    [
        ("lose all", ["A>A", "A>B", "A>C", "B>B", "B>A", "B>C"]),
        ("lose all from A", ["A>A", "A>B", "A>C"]),
        ("lose all to A", ["A>A", "B>A"]),
        ("lose all from A to B", ["A>B"]),
        ("lose A>C prepare 1.A", ["A>C"]),
    ],
)
def test_messages_can_be_dropped_singly_or_in_bulk(line: str, lost: list[str]) -> None:
    said = player("propose A x", "propose B y").perform(line)
    assert sorted(said) == sorted(f"{link} prepare 1.{link[0]} is lost" for link in lost)


def test_show_prints_the_state_in_memory_and_on_disk() -> None:
    there = player("hang B", "propose A x", "deliver A>B prepare 1.A", "crash C kill")
    mind = "A promised none, accepted nothing, wants x, prepares 1.A, promised by nobody yet"
    assert there.perform("show") == [
        f"{mind}; on disk: prepared 1",
        "B promised 1.A, accepted nothing; on disk: nothing; being saved: promised 1.A",
        "C is down (crash C kill); on disk: nothing",
    ]
    assert there.perform("show C") == ["C is down (crash C kill); on disk: nothing"]


def test_macros_that_only_inspect_or_cut_links_take_no_step() -> None:
    there = player("show", "cut A-B", "isolate C", "connect only A-B", "heal")
    assert there.commands == []
    assert not [h for h in there.happenings if isinstance(h, Commanded)]


# For programs that show a run.


@pytest.mark.parametrize(
    "text",
    [
        "cluster node A B C\npropose A x\nlose A>B prepare 1.A\ncut A>C\nrun\nlose all",
        "cluster log A B C seed=1\nrun 0.4\nask A put k v\nlose A>B AcceptIn\ncut A>C\nrun 0.1",
    ],
)
def test_the_steps_sent_to_a_listener_replay_to_the_same_run(text: str) -> None:
    opening, *lines = text.splitlines()
    steps: list[PlayedStep] = []
    there = Player(parse_opening(opening), steps.append)
    started = len(there.happenings)
    for line in lines:
        there.perform(line)
    assert [h for step in steps for h in step.happenings] == there.happenings[started:]
    again = player(*(step.line for step in steps), opening=opening)
    assert [str(h) for h in again.happenings] == [str(h) for h in there.happenings]
    assert again.undelivered == there.undelivered


@pytest.mark.parametrize(
    ("opening", "line"), [(OPENING, "propose A x"), ("cluster log A B C seed=1", "ask A put k v")]
)
def test_an_undelivered_message_arrives_by_its_command(opening: str, line: str) -> None:
    there = player("run 0.4", "cut A-B", line, opening=opening)
    first = next(e for e in there.undelivered if e.recipient == "B")
    there.perform(str(there.delivery_of(first)))
    assert first not in there.undelivered
    assert there.cut == {("A", "B"), ("B", "A")}


@pytest.mark.long
@pytest.mark.parametrize(
    ("opening", "before", "after"),
    [
        (
            "cluster heartbeat A B C seed=21",
            "run 0.4, hang B, fail C io, propose A x",
            "run 0.4, free B, cut A-B, restart C, run 0.1, crash A power, run 1, restart A, run 2",
        ),
        (
            "cluster log A B C seed=1 snapshot=2 notes=0.1",
            "run 0.4, ask A put k v, ask A put k w, run 0.1, crash C, hang B, ask A put k z, run 1",
            "ask A get k, free B, restart C, run 1, crash A power, put-back B 1, restart B, run 2",
        ),
    ],
)
def test_a_copy_continues_independently_of_the_original(
    opening: str, before: str, after: str
) -> None:
    original = player(*before.split(", "), opening=opening)
    untouched, copied = deepcopy(original), deepcopy(original)
    said = [original.perform(line) for line in after.split(", ")]
    for other in (copied, untouched):
        assert [other.perform(line) for line in after.split(", ")] == said
        assert other.commands == original.commands
        assert [str(h) for h in other.happenings] == [str(h) for h in original.happenings]
        assert other.reached == original.reached


def test_a_message_of_a_log_is_lost_only_once() -> None:
    there = player(
        "run 0.4", "ask A put k v", "lose A>B AcceptIn", opening="cluster log A B C seed=1"
    )
    with pytest.raises(MisuseError, match="'A>B AcceptIn' was already delivered or lost"):
        there.perform("lose A>B AcceptIn")


REPEATABLE = [
    *("propose A tea", "deliver B>C prepare 1.B\ndeliver C>B promise 1.B nothing", "hang A"),
    *("at 1.0", "clock A 2.0", "cut A-B", "isolate A", "connect only A-B", "run", "lose all"),
    *("deliver all to A", "hang A\nfree A", "cut A-B\nheal"),
]
OF_A_LOG = ["handles A none", "hang A", "timeout A\nrun"]


@pytest.mark.parametrize(
    ("opening", "lines"),
    [("cluster node A B C\npropose B milk", lines) for lines in REPEATABLE]
    + [("cluster log A B C", lines) for lines in OF_A_LOG],
)
def test_a_command_says_that_it_has_no_effect_only_when_it_is_repeated(
    opening: str, lines: str
) -> None:
    last = lines.splitlines()[-1]
    first, again = play(f"{opening}\n{lines}\n\n{last}\n").text.split("\n\n")
    assert "no effect" not in first
    assert again == f"{last}\n----\nno effect: {last}\n"


def test_a_file_without_no_effect_lines_still_matches() -> None:
    played = play("cluster node A\n\ntick A\n").text
    assert "no effect: tick A\n" in played
    assert difference(played.replace("no effect: tick A\n", ""), played) == ""
