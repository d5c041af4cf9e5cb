"""The tables, the picture and the verdict agree with the state of the nodes."""

from __future__ import annotations

import re
from html import unescape
from itertools import combinations
from pathlib import Path
from random import Random

import pytest

from lab.reader import Reader
from paxos import Quorums
from paxos.lab._html.diagram import picture_of
from paxos.lab._html.panels import _votes
from paxos.lab._model.recording import Recording
from paxos.lab._model.tally import enough, missing
from paxos.lab._text.lessons import LESSONS
from paxos.lab.play import played
from paxos.lab.state import pack, unpack
from paxos.proof.rules.own_code import with_own_code
from paxos.proof.scenario.transcript import shipped
from variants import first_quick

RUNS = {f"lesson-{n + 1}": lesson.start for n, lesson in enumerate(LESSONS)} | shipped()
CORRECT = [
    "lesson-17",
    *(n for n, text in RUNS.items() if "breaks=" not in text and n != "lesson-17"),
]

GRID = """
from paxos import Quorums

class Grid(Quorums):
    def has_phase1(self, nodes):
        return {"A", "B"} <= {*nodes} or {"C", "D"} <= {*nodes}

    def has_phase2(self, nodes):
        return {"A", "C"} <= {*nodes} or {"B", "D"} <= {*nodes}

    def blocks_phase1(self, nodes):
        return not self.has_phase1({*self.members} - {*nodes})

    def blocks_phase2(self, nodes):
        return not self.has_phase2({*self.members} - {*nodes})
"""


def check_table(run: Recording) -> None:
    """Compare each row of the table of votes with the nodes, and with the rest of the run."""
    ever = {(str(each.id), each.value) for each in run.tally.chosen}
    voted: dict[tuple[str, str], set[str]] = {}
    for at, beat in enumerate(run.beats):
        for name, view in beat.nodes.items():
            if view.vote and view.is_first_disk and view.disk.accepted == view.vote:
                voted.setdefault((str(view.vote.id), view.vote.value), set()).add(name)
        table = unescape(_votes(run, at))
        rows = re.findall(r"<th>([\w.]+)</th>(?:(?!<th>).)*?<b>(.*?)</b><span.*?> (.*?)<", table)
        shown = {value for _, value, fate in rows if fate == "is chosen"}
        assert {view.knows.value for view in beat.nodes.values() if view.knows} <= shown, at
        assert len(shown) <= 1, at
        for ballot, value, fate in rows:
            if run.cluster.real_quorums.has_phase2(voted.get((ballot, value), ())):
                assert fate == "is chosen", (at, ballot)
            assert not (fate.startswith("cannot") and (ballot, value) in ever), (at, ballot)
            assert fate != "may be chosen, too", (at, ballot)


@pytest.mark.parametrize("name", first_quick(CORRECT, 4))
def test_the_table_marks_every_value_that_a_node_knows_as_chosen(name: str) -> None:
    run = played(RUNS[name])
    if not run.is_log:
        check_table(run)
        return
    for at, beat in enumerate(run.beats):
        chosen = {each.slot: each.value for each, when in run.tally.chosen.items() if when <= at}
        for view in beat.nodes.values():
            assert {*range(view.below)} <= chosen.keys(), at
            assert all(chosen[cell.slot] == cell.value for cell in view.cells if cell.is_known), at


@pytest.mark.parametrize("seed", first_quick(range(8), 1))
@pytest.mark.parametrize(
    "quorums", ["", "phase1=4 phase2=1", "phase1=1 phase2=4", "phase1=3 phase2=2"]
)
def test_the_table_is_accurate_with_any_quorum_sizes(quorums: str, seed: int) -> None:
    check_table(random_run(f"cluster node A B C D {quorums}", seed))


@pytest.mark.parametrize("seed", first_quick(range(8), 1))
def test_the_table_is_accurate_with_grid_quorums(seed: int, tmp_path: Path) -> None:
    (tmp_path / "grid.py").write_text(GRID)
    run = random_run(with_own_code("cluster node A B C D\n", f"{tmp_path}/grid.py:Grid"), seed)
    check_table(run)
    for chosen, at in run.tally.chosen.items():
        voters = {*run.tally.voters_of(chosen, at)}
        assert {"A", "C"} <= voters or {"B", "D"} <= voters
    assert not any(" of 4 are enough" in beat.caption.text for beat in run.beats)


def random_run(opening: str, seed: int) -> Recording:
    random, run = Random(seed), played(opening)
    for _ in range(40):
        node, waiting = random.choice("ABCD"), run.deliverable()
        is_delivery = waiting and random.random() < 0.9
        proposal = f"propose {node} {run.drink(node)}"
        run.perform(run.line_of(random.choice(waiting), run.last) if is_delivery else proposal)
        run.settle()
    return run


def test_missing_members_are_counted_for_any_kind_of_quorums() -> None:
    namespace: dict = {}
    exec(GRID, namespace)  # noqa: S102 - the text above
    grid, weighted = namespace["Grid"].majority("ABCD"), Quorums.weighted({"A": 3, "B": 1, "C": 1})
    lacking = [missing(grid, pair, is_phase1=False) for pair in combinations("ABCD", 2)]
    assert lacking == [1, 0, 1, 1, 0, 1]
    assert (missing(weighted, "BC", is_phase1=True), missing(weighted, "A", is_phase1=True)) == (
        1,
        0,
    )
    assert enough(grid, is_phase1=True) == enough(weighted, is_phase1=True) == ""
    assert enough(Quorums.flexible("ABCD", phase1=3, phase2=2), is_phase1=False) == "2 of 4"


@pytest.mark.parametrize(
    ("name", "verdict"),
    [
        ("break-one-nack-is-no-end", "Stuck: nothing is chosen."),
        ("break-late-comers-are-told", "Stuck: a value is chosen, but C never learned it."),
    ],
)
def test_a_story_without_progress_ends_with_a_verdict(name: str, verdict: str) -> None:
    assert Reader().do("link", f"#{name}.99").headline == verdict


def test_a_long_run_fits_in_a_picture_of_bounded_size() -> None:
    run = played("cluster node A B C\npropose A tea\nrun\n" + "crash A\nrestart A\n" * 100)
    picture = picture_of(run, run.last, 900, 100, 14).inline()
    assert "tea is chosen" in picture
    assert f"steps 1-{run.last - 60}" in picture
    assert picture.count('class="mark') == 60


def test_paper_terms_name_all_four_messages() -> None:
    reader = Reader().do("terms").do("act propose A tea")
    assert reader.headline == "A wants tea. So it sends Prepare(1.A)."
    assert reader.click("Prepare(1.A)").headline.startswith("B sends Promise(1.A).")
    reader.click("Promise(1.A, none)").click("Accept(1.A, tea)").click("Accepted(1.A, tea)")
    assert reader.headline.startswith("Now A knows that tea is chosen")


@pytest.mark.parametrize("kind", ["node", "log"])
@pytest.mark.parametrize("sizes", ["4 0", "0 7", "1 1", "1 0", "3 1", "0 0"])
def test_every_choice_of_quorums_starts_or_is_rejected_in_plain_words(kind, sizes) -> None:
    reader = Reader().do("cluster", f"{kind} 3 {sizes}")
    is_valid = sizes in ("3 1", "0 0") or (kind == "node" and sizes in ("1 1", "1 0"))
    assert reader.state.get("is_trouble", False) != is_valid
    assert is_valid or reader.hint.startswith(("A quorum cannot be", "In a log, the two quorum"))


@pytest.mark.parametrize("word", ["KEY", "VALUE"])
def test_a_typed_value_is_not_mistaken_for_a_placeholder(word: str) -> None:
    reader = Reader().do("propose A", word).click("May I").click("Yes.").click("Please")
    assert reader.headline.startswith(f"A and B have voted for {word}: it is chosen")
    reader.do("start log").do("write A", f"tea = {word}")
    assert f"write tea = {word}." in reader.headline


def test_the_picture_names_all_four_messages_in_paper_terms() -> None:
    reader = Reader().do("terms").do("act propose A tea").click("Prepare").click("Promise")
    html = reader.click("Accept(").html
    for label in ("Prepare", "Promise", "Accept tea", "Accepted tea"):
        assert f">{label}</text>" in html


def test_a_reader_chooses_the_nodes_and_the_quorums() -> None:
    reader = Reader().do("cluster", "node 5 4 2").do("act propose A tea")
    assert reader.hint.startswith("A ballot is one attempt")
    assert "1 of 4 promises" in reader.html
    assert reader.html.count('class="node"') == 5


def test_a_log_has_buttons_for_reads_members_and_snapshots() -> None:
    def after(button: str) -> str:
        return reader.click(button).do("go 999").do("play").do("go 999").html

    reader = Reader().do("start log")
    assert "snapshot up to slot 7" in after("Write until a snapshot")
    assert "A answers its client: 7." in after("Read")
    assert "Remove node D" in after("Add node D")
    assert "Add node D" in after("Remove node D")


def test_a_lecture_has_the_stories_of_its_link() -> None:
    reader = Reader().do("playlist", "02-accepted-is-not-chosen log-a-hole-is-filled")
    again = Reader().do("link", reader.click("Next story").do("go 3").link)
    assert "Story 2 of 2" in again.html
    assert again.html == reader.html


def test_punctuation_after_a_link_is_ignored() -> None:
    link = f"#1.{pack('cluster node A B C' + chr(10) + 'propose A tea')}"
    assert Reader().do("link", f"{link}).").headline.startswith("A wants tea.")


@pytest.mark.parametrize("number", [n for n, each in enumerate(LESSONS) if "log" not in each.start])
def test_a_headline_calls_a_value_chosen_only_if_the_table_does(number: int) -> None:
    reader = Reader().do(f"lesson {number}").do("solve")
    run = played(unpack(reader.state["run"]))
    for at, beat in enumerate(run.beats):
        facts = re.sub(r"believes that \S+ is", "", beat.caption.text)
        facts = re.sub(r"(\w+): it is chosen", r"\1 is chosen", facts)
        for value in re.findall(r"(\w+)'? is chosen", facts):
            assert f'<b>{value}</b><span class="won">' in _votes(run, at), (at, beat.caption.text)
