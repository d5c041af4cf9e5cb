"""Diagrams: everything that happened is in them, and nothing that a value says can break them."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from paxos import (
    NO_PROPOSAL,
    Chosen,
    DurableState,
    Envelope,
    Identity,
    LeaderChanged,
    MisuseError,
    Prepare,
    Proposal,
    ProposalID,
)
from paxos.proof.scenario.cluster import ClusterModel
from paxos.proof.scenario.commands import Hang
from paxos.proof.scenario.diagram import mermaid, svg
from paxos.proof.scenario.diagram.chart import Chart
from paxos.proof.scenario.diagram.picture import COLORS, stylesheet, width_of
from paxos.proof.scenario.trace import Arrived, Broke, Commanded, SaveEnded, Told, TraceEvent
from paxos.proof.scenario.transcript import shipped
from paxos.proof.sim.player import Player, play

FIXTURES = Path(__file__).parent / "fixtures"
SVG = "{http://www.w3.org/2000/svg}"

SMALL = (FIXTURES / "small.scenario").read_text(encoding="utf-8")
TITLE = "One vote, a torn write, and a message that comes twice"


@pytest.fixture(scope="module")
def small() -> Player:
    """Two nodes, a crash amid a write, repeated messages, lost ones, time."""
    return play(SMALL)


def drawn(text: str, title: str = "a run") -> ET.Element:
    return picture_of(play(text), title)


def picture_of(played: Player, title: str = TITLE, also: Sequence[TraceEvent] = ()) -> ET.Element:
    text = svg(played.cluster, [*played.happenings, *also], title)
    return ET.fromstring(text)  # noqa: S314 - we wrote it ourselves


def parts(picture: ET.Element, css: str) -> list[ET.Element]:
    """The elements that are of all these classes."""
    wanted = set(css.split())
    return [each for each in picture.iter() if wanted <= set(each.get("class", "").split())]


def said(picture: ET.Element, css: str) -> list[str]:
    return [each.text or "" for each in parts(picture, css)]


def titles(picture: ET.Element, css: str) -> list[str]:
    return [each.findtext(f"{SVG}title", "") for each in parts(picture, css)]


def test_the_svg_of_a_run_is_stable(small: Player) -> None:
    """After a change that is meant: `paxos replay small.scenario --svg small.svg`, and look."""
    expected = (FIXTURES / "small.svg").read_text(encoding="utf-8")
    assert svg(small.cluster, small.happenings, TITLE) == expected


def test_the_text_of_a_run_is_stable(small: Player) -> None:
    """After a change that is meant: `paxos replay small.scenario --mermaid small.mmd`."""
    expected = (FIXTURES / "small.mmd").read_text(encoding="utf-8")
    assert mermaid(small.cluster, small.happenings, TITLE) == expected


def test_the_replayed_fixture_matches_its_file(small: Player) -> None:
    assert small.text == SMALL


def labels(picture: ET.Element, css: str) -> list[str]:
    """The visible texts inside the elements of these classes."""
    return [text.text or "" for each in parts(picture, css) for text in each.iter(f"{SVG}text")]


def test_each_message_between_nodes_has_an_arrow(small: Player) -> None:
    assert titles(picture_of(small), "arrow") == [
        "A → B: prepare 1.A (arrived)",
        "A → B: prepare 1.A, again (arrived)",
        "B → A: promise 1.A nothing (arrived)",
        "B → A: promise 1.A nothing, again (arrived)",
        'A → B: accept 1.A="x & <y>" (arrived)',
        'B → A: accepted 1.A="x & <y>" (waiting)',
    ]


def test_a_lost_message_differs_from_one_in_flight() -> None:
    picture = drawn("cluster node A B C\n\npropose A x\nlose A>B prepare 1.A\n")
    assert titles(picture, "lost") == ["A → B: prepare 1.A (lost)"]
    assert titles(picture, "waiting") == ["A → C: prepare 1.A (waiting)"]


def test_the_right_one_of_two_identical_messages_is_drawn_as_lost() -> None:
    played = play(shipped()["02-accepted-is-not-chosen"])
    chart = Chart(played.cluster, played.happenings)
    coffee = Chosen(Proposal(ProposalID(2, "B"), "coffee"))
    first, second = (
        arrow
        for arrow in chart.arrows
        if (arrow.envelope.sender.node_id, arrow.envelope.recipient) == ("B", "A")
        and arrow.envelope.message == coffee
    )
    assert first.arrived is None
    assert second.arrived is not None


def test_an_arrow_leads_from_its_sender_to_a_later_step_of_its_recipient(small: Player) -> None:
    shaft = parts(picture_of(small), "shaft")[0].attrib["d"]
    x1, y1, _, _, x2, y2 = map(float, re.findall(r"[\d.]+", shaft))
    assert x1 < x2
    assert y1 < y2


def test_each_completed_disk_write_is_marked(small: Player) -> None:
    ended = [each for each in small.happenings if isinstance(each, SaveEnded)]
    assert len(parts(picture_of(small), "disk")) == len(ended)


def test_crash_and_restart_are_marked_and_the_line_has_a_gap(small: Player) -> None:
    picture = picture_of(small)
    assert labels(picture, "crash") == ["crash: power torn"]
    assert titles(picture, "restart") == ["restarts and finds nothing"]
    assert len(parts(picture, "outage")) == 1


def test_a_node_that_stays_down_says_why() -> None:
    picture = drawn(
        "cluster node A B C\n\npropose A x\ndeliver A>A prepare 1.A\nrot A\ncrash A\nrestart A\n"
    )
    assert "stays down" in labels(picture, "trouble")
    assert any("damaged" in title for title in titles(picture, "trouble"))


def test_a_failing_disk_is_marked() -> None:
    picture = drawn("cluster node A B C\n\nhang A\npropose A x\nfail A io\n")
    assert {"disk: fail io", "disk fails"} <= set(labels(picture, "trouble"))


def test_both_phases_and_the_decision_are_marked() -> None:
    picture = drawn("cluster node A B C\n\npropose A x\nrun\n")
    assert labels(picture, "phase") == ["1.A · phase 1", "1.A · phase 2"]
    assert labels(picture, "milestone") == ["x is chosen"]


def test_a_violation_is_marked_and_explained(small: Player) -> None:
    picture = picture_of(small, also=[Broke("agreement", "'x' is chosen, and 'y' is")])
    assert labels(picture, "milestone bad") == ["breaks agreement"]
    assert "Step 12 breaks agreement: 'x' is chosen, and 'y' is." in said(picture, "footnote")
    assert "Step 12 breaks agreement" in picture.findtext(f"{SVG}desc", "")


def test_mermaid_names_the_step_that_broke_something(small: Player) -> None:
    happenings = [*small.happenings, Broke("agreement", "two values")]
    text = mermaid(small.cluster, happenings, TITLE)
    assert text.endswith("step 12 breaks agreement: two values\n")


def test_the_picture_needs_no_other_file_and_no_script(small: Player) -> None:
    text = svg(small.cluster, small.happenings, TITLE)
    assert "http" not in text.replace("http://www.w3.org/2000/svg", "")
    for forbidden in ("<script", "@import", "url(", "href", "<image"):
        assert forbidden not in text


def test_the_picture_has_accessible_text_for_its_title_and_steps(
    small: Player,
) -> None:
    picture = picture_of(small)
    assert picture.get("role") == "img"
    assert picture[0].tag == f"{SVG}title"
    assert picture[0].text == TITLE
    description = picture.findtext(f"{SVG}desc", "")
    steps = [command for command in small.commands if not isinstance(command, Hang)]
    for number, command in enumerate(steps, start=1):
        assert f"{number}. {command}" in description
    assert "; hang B;" in description  # told, and not counted


def test_the_picture_has_dark_mode_colors(small: Player) -> None:
    text = svg(small.cluster, small.happenings, TITLE)
    assert "@media (prefers-color-scheme: dark)" in text


def luminance(colour: str) -> float:
    """As the accessibility guidelines of the W3C define it (WCAG 2.2)."""
    channels = [int(colour[at : at + 2], 16) / 255 for at in (1, 3, 5)]
    linear = [c / 12.92 if c <= 0.04045 else ((c + 0.055) / 1.055) ** 2.4 for c in channels]
    return 0.2126 * linear[0] + 0.7152 * linear[1] + 0.0722 * linear[2]


def contrast(one: str, other: str) -> float:
    brighter, darker = sorted((luminance(one), luminance(other)), reverse=True)
    return (brighter + 0.05) / (darker + 0.05)


@pytest.mark.parametrize("ballot", range(COLORS))
def test_each_ballot_color_is_legible_in_light_and_dark_mode(ballot: int) -> None:
    colors, grounds = (
        re.findall(rf"--{name}: (#\w+)", stylesheet()) for name in (f"b{ballot}", "paper")
    )
    assert len(colors) == 2
    assert all(contrast(*pair) >= 4.5 for pair in zip(colors, grounds, strict=True))


NASTY = [
    '"<b>&amp;</b>"',
    '"]]>"',
    '"a;b#c"',
    "end",
    '"%% note"',
    r'"\u0000\u0007"',
    r'"\ud83d\ude00"',
]


@pytest.mark.parametrize("value", NASTY)
def test_no_value_breaks_the_picture(value: str) -> None:
    picture = drawn(f"cluster node A\n\npropose A {value}\nrun\n", title=f"<&\x00{value}")
    assert len(parts(picture, "milestone")) == 1


@pytest.mark.parametrize("value", NASTY)
def test_no_value_breaks_the_mermaid_text(value: str) -> None:
    """Whatever could mean something to Mermaid is a numbered entity."""
    played = play(f"cluster node A\n\npropose A {value}\nrun\n")
    for line in mermaid(played.cluster, played.happenings, value).splitlines()[1:]:
        content = re.sub(r"#\d+;", "", line.partition(":")[2])
        assert not set(content) & set('#;<&"%{}\\')


def test_a_long_value_is_shortened_and_shown_in_full_on_hover() -> None:
    value = "v" * 300
    picture = drawn(f"cluster node A B C\n\npropose A {value}\nrun\n")
    assert max(map(len, labels(picture, "mark"))) < 60
    assert any("…" in label for label in labels(picture, "mark"))
    assert any(value in title for title in titles(picture, "arrow"))


def test_nodes_without_a_vote_come_first_and_look_different() -> None:
    picture = drawn("cluster node A B C proposers=P\n\npropose P x\nrun\n")
    assert labels(picture, "lane") == ["P", "A", "B", "C"]
    assert labels(picture, "no-vote") == ["P"]


def test_wide_letters_get_more_room() -> None:
    assert width_of("iii", 12) < width_of("aaa", 12) < width_of("茶茶茶", 12)


def test_events_before_the_first_command_are_not_a_numbered_step(small: Player) -> None:
    first = [Told("A", LeaderChanged(NO_PROPOSAL)), *small.happenings]
    text = svg(small.cluster, first, TITLE)
    assert "has no leader" in text
    assert "The steps: all nodes start; 1. propose A" in text


def test_heartbeats_are_drawn_without_their_rounds() -> None:
    picture = drawn("cluster heartbeat A B C\n\ntimeout A\ndeliver all to B\n")
    assert "may I lead?" in labels(picture, "mark")


@pytest.mark.long
def test_every_shipped_scenario_can_be_drawn() -> None:
    for name, text in shipped().items():
        if "\ncluster log " in text:
            continue  # the lab draws a log
        played = play(text)
        picture = picture_of(played, name)
        arrivals = [each.envelope for each in played.happenings if isinstance(each, Arrived)]
        between = [each for each in arrivals if each.sender.node_id != each.recipient]
        assert len(parts(picture, "arrived")) == len(between), name
        assert mermaid(played.cluster, played.happenings, name)


ENVELOPE = Envelope(Identity("scenario", "A", "1"), "B", Prepare(ProposalID(1, "A")))


@pytest.mark.parametrize(
    "torn",
    [
        [Commanded("deliver"), Arrived(ENVELOPE)],
        [Commanded("persist"), SaveEnded("A", DurableState())],
    ],
)
def test_an_incomplete_trace_is_refused(torn: list[TraceEvent]) -> None:
    with pytest.raises(MisuseError, match="never"):
        Chart(ClusterModel(("A", "B")), torn)
