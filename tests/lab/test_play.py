"""Clicks and the pages that they produce, tested without a browser."""

from __future__ import annotations

import json
import re
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote

import msgspec
import pytest

from lab.reader import LOG, Reader
from paxos.errors import MisuseError
from paxos.lab._html.board import log_card
from paxos.lab._html.markup import join
from paxos.lab._model.recording import Recording
from paxos.lab._text.lessons import LESSONS
from paxos.lab.play import answer, played
from paxos.lab.site import first_answers, write_site
from paxos.lab.state import PageState, pack
from paxos.proof.scenario.transcript import shipped
from variants import first_quick

OF_ONE_DECISION = [name for name in shipped() if not name.startswith("log-")]


class Tags(HTMLParser):
    """The names of all elements and attributes."""

    def __init__(self) -> None:
        super().__init__()
        self.names: set[str] = set()

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.names |= {tag, *(name for name, _ in attrs)}


def with_tea_chosen() -> Reader:
    """Tea is chosen by A and B, and nobody knows it."""
    reader = Reader().click("Tea, please!")
    return reader.click("May I begin").click("Yes.").click("Please vote")


def test_two_clicks_lead_to_a_decision() -> None:
    reader = Reader().click("Tea, please!").click("Deliver everything")
    while reader.state.get("plays"):
        reader.do("on")
    assert reader.html.count("tea is chosen</p>") == 3


def test_a_chosen_value_cannot_be_changed() -> None:
    reader = with_tea_chosen()
    assert reader.headline == (
        "A and B have voted for tea: it is chosen, and no node knows it yet."
    )
    reader.click("Let C ask for cocoa").click("May I begin ballot 1.C").click("Yes. In 1.A")
    assert reader.headline == (
        "A told C of its vote for tea in 1.A, so tea may be chosen already."
        " C must propose it, not cocoa."
    )


def test_acting_at_an_earlier_step_branches_the_run() -> None:
    reader = with_tea_chosen().do("go -1").click("Crash")
    assert reader.place == (4, 4)
    assert reader.headline.startswith("A has crashed.")
    assert "is chosen" not in reader.headline + reader.hint


def test_going_back_changes_nothing() -> None:
    reader = with_tea_chosen()
    link = reader.link.partition(".")[2]
    reader.do("go -1").do("go 0").do("go", "2")
    assert reader.link == f"#2.{link}"


def test_a_run_can_be_exported_as_an_exercise() -> None:
    reader = with_tea_chosen().do("go", "2").do("share")
    assert reader.place == (2, 4)
    command, _, link = reader.copy.rpartition(" ")
    assert command == "paxos lab"  # an address of this machine helps nobody
    assert Reader().do("link", link).place == (2, 2)


def test_on_a_web_site_an_exercise_is_a_link() -> None:
    reader = with_tea_chosen()
    reader.site = "https://example.org/lab/"
    reader.do("share")
    assert reader.copy == f"https://example.org/lab/{reader.link}"


@pytest.mark.parametrize(
    ("action", "link"),
    [
        ("start break-adopts-a-vote", "#break-adopts-a-vote"),
        ("without adopts-a-vote", "#without-adopts-a-vote"),
        ("lesson 2", "#lesson-3"),
        ("start log", "#log"),
    ],
)
def test_stories_lessons_and_missing_rules_have_short_links(action: str, link: str) -> None:
    reader = Reader().do(action).do("go 0").do("go 9999")
    at_the_end = reader.do("pause")
    assert at_the_end.link.partition(".")[0] == link
    again = Reader().do("link", at_the_end.link)
    assert (again.headline, again.link) == (reader.headline, reader.link)
    assert Reader().do("link", link).link == link
    assert reader.do("act cut A-B").link.count(".") == 1 + ("lesson" in link)


def test_an_invalid_link_shows_an_error() -> None:
    assert "there is no lesson 99" in Reader().do("link", "#lesson-99").hint
    assert "there is no story 'nowhere'" in Reader().do("link", "#nowhere").hint


def test_a_lecture_can_be_navigated_with_page_down_alone() -> None:
    reader, titles = Reader().do("link", "#lecture"), []
    for _ in range(200):
        found = re.search(r'data-do="([^"]*)" data-keys="ArrowRight PageDown"[^>]*>', reader.html)
        assert found is not None
        if reader.place[0] == 0:
            titles.append(reader.headline)
        if reader.do(found[1]).headline == "Why Paxos never chooses two values":
            break
    assert len(titles) == 4
    assert reader.link == "#lecture.5"
    assert reader.click("End the lecture").headline == "Three computers must agree on one drink."


def test_a_message_may_arrive_twice() -> None:
    reader = Reader().do("act propose A tea").do("act deliver A>B prepare 1.A")
    assert reader.do("act deliver A>B prepare 1.A").headline == "B says yes to ballot 1.A again."


def test_identical_messages_are_shown_once_with_a_count() -> None:
    reader = Reader().click("Tea, please!").do("act tick A")
    assert reader.html.count("2 \u00d7 May I begin ballot 1.A?</button>") == 2
    reader.do("act deliver A>B prepare 1.A")
    assert reader.html.count(" May I begin ballot 1.A?</button>") == 2
    assert reader.html.count("2 \u00d7 May I begin ballot 1.A?</button>") == 1


def test_a_click_shows_its_first_step_and_then_plays_the_others() -> None:
    reader = Reader().do("without disk-before-promise").do("act propose A tea")
    assert reader.place == (1, 2)
    assert reader.state["plays"]
    assert reader.headline == "A wants tea. So it asks: may I begin ballot 1.A?"
    assert reader.do("on").headline == "A sent its promise before saving it."


def test_messages_on_a_cut_link_wait() -> None:
    reader = Reader().do("act cut A-B").do("act propose A tea").do("play")
    while reader.state.get("plays"):
        reader.do("on")
    assert "The link A-B is cut: restore it" in reader.html
    assert reader.do("act heal A-B").headline == "The link A-B is restored."
    assert "Deliver to B" in reader.html


@pytest.mark.parametrize(
    "value", ["<img src=x onerror=alert(1)>", '" autofocus="', "a\\b</p>", "ü 🍵"]
)
def test_typed_text_is_escaped(value: str) -> None:
    reader = Reader().do("propose A", value).click("May I").click("Yes.").click("Please")
    assert value in reader.headline
    found = Tags()
    found.feed(reader.html)
    assert not {"img", "autofocus", "onerror"} & found.names


@pytest.mark.parametrize(
    ("action", "value", "told"),
    [
        ("act restart A", "", "A is up: crash it first"),
        ("act deliver A>B prepare 9.A", "", "was never sent"),
        ("propose A", "x" * 2000, "at most 1024 are allowed"),
        ("go", "north", "'north' is not a step"),
        ("start no-such-story", "", "there is no story 'no-such-story'"),
        ("dance", "", "the lab has no action 'dance'"),
        ("link", "#3.damaged", "That link is damaged, so here is a new run."),
        ("link", "#3.%%%", "That link is damaged, so here is a new run."),
        ("link", f"#0.{pack('cluster node A')[:-4]}", "That link is damaged"),
        ("link", f"#0.{pack('propose A x')}", "a scenario begins with its cluster"),
    ],
)
def test_an_impossible_click_says_why(action: str, value: str, told: str) -> None:
    reader = Reader().do(action, value)
    assert told in reader.hint
    assert reader.do("look").hint.startswith("That is hard")


def test_a_malformed_request_is_rejected() -> None:
    for question in ("", "[]", '{"do": 1}', '{"do": "look", "state": {"at": "x"}}'):
        with pytest.raises(msgspec.MsgspecError):
            answer(question)


def test_a_story_plays_automatically_to_its_end() -> None:
    reader = Reader().click("Watch a story")
    assert reader.headline == "A computer crashes, and another one finishes its work."
    clicks = 0
    while reader.state.get("plays"):
        reader.do("on")
        clicks += 1
    at, last = reader.place
    assert clicks == at == last


@pytest.mark.parametrize(
    "name",
    first_quick(["03-a-dead-proposers-value-lives", "26-the-old-leader-on-the-minority-side"]),
)
def test_a_truncated_run_matches_the_prefix_of_the_full_run(name: str) -> None:
    run = played(shipped()[name])
    for at in range(0, run.last, 5):
        shorter = played(run.text_until(at))
        assert shorter.beats[at].nodes == run.beats[at].nodes
        assert shorter.last == at


@pytest.mark.parametrize(
    "opening", first_quick(["cluster heartbeat A B C", "cluster log A B C seed=1"])
)
def test_a_long_run_can_be_branched_at_an_earlier_step(opening: str) -> None:
    ask = "propose A tea" if "heartbeat" in opening else "ask A put tea hot"
    text = f"{opening}\nrun 1\n# Later.\n\ncut A>B\n{ask}\nrun 1\ncrash A\nrun 2\n"
    run = played(text)
    for at in (run.last // 3, run.last - 1):
        slowly, quickly = played(run.text_until(at)), run.until(at)
        for each in (slowly, quickly):
            each.perform("crash B")
            each.perform("run 1")
        assert quickly.text_until(quickly.last) == slowly.text_until(slowly.last)
        assert [beat.caption for beat in quickly.beats] == [beat.caption for beat in slowly.beats]
        assert quickly.beats[-1].nodes == slowly.beats[-1].nodes
        assert [letter.arrived for letter in quickly.letters] == [
            letter.arrived for letter in slowly.letters
        ]


@pytest.mark.long
def test_branching_replays_only_a_few_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    run = played("cluster node A B C\n" + "crash A\nrestart A\n" * 300)
    again: list[str] = []
    perform = Recording.perform
    monkeypatch.setattr(
        Recording,
        "perform",
        lambda run, line, *story: (again.append(line), perform(run, line, *story)),
    )
    assert run.until(550).last == 550
    assert 0 < len(again) < 100


@pytest.mark.long
def test_a_page_does_not_depend_on_earlier_requests() -> None:
    question = json.dumps({"do": "start 02-accepted-is-not-chosen"})
    first = answer(question)
    for name in OF_ONE_DECISION[:6]:
        Reader().do(f"start {name}").do("act propose A water")
    assert answer(question) == first


@pytest.mark.long
def test_the_web_site_precomputes_the_first_clicks() -> None:
    known = json.loads(first_answers())
    for width in known["widths"]:
        reader = Reader(width)
        for words in ("Tea, please!", "May I begin", "Yes.", "Please vote"):
            before = json.dumps(reader.state, separators=(",", ":"), ensure_ascii=False)
            reader.click(words)
            place = known["answers"][f"{width} {reader.asked} {before}"]
            assert json.loads(known["pages"][place])["html"] == reader.html


def test_building_the_site_does_not_overwrite_existing_files(tmp_path: Path) -> None:
    (tmp_path / "thesis.md").touch()
    with pytest.raises(MisuseError, match="is not empty: choose a new directory"):
        write_site(tmp_path, print)


def test_a_client_write_reaches_every_node() -> None:
    reader = Reader().click("Write a log").do("write A", "tea = very hot")
    assert reader.headline == (
        "A client asks A: write tea = very hot. So A asks for votes for slot 0."
    )
    reader.click("A→B Slot 0:")
    assert reader.headline.startswith("A and B have voted. Slot 0 is chosen:")
    reader.do("play")
    while reader.state.get("plays"):
        reader.do("on")
    assert reader.html.count("tea = very hot</p>") == 3


def test_a_log_message_can_be_dropped_at_an_earlier_step() -> None:
    reader = Reader().click("Write a log").do("write A", "tea = hot")
    reader.do("write A", "milk = cold").do("go -1")
    losing = re.findall(r'data-do="(act lose A&gt;B AcceptIn \d+)"', reader.html)
    assert len(losing) == 1
    reader.do(losing[0].replace("&gt;", ">"))
    assert reader.headline == "Messages are lost."
    assert "Deliver to B" not in reader.html
    assert "Deliver to C" in reader.html


def test_a_client_whose_leader_dies_asks_again() -> None:
    reader = Reader().do("start log").do("write A", "tea = hot").do("act crash A")
    assert reader.headline == (
        "A has crashed. The client of \u201ctea = hot\u201d cannot know whether it is written."
    )
    reader.do("play").do("go", "9999")
    assert "The client of \u201ctea = hot\u201d still has no answer" in reader.hint
    assert reader.click("Let it ask ").headline.endswith("asks for votes for slot 1.")
    assert "The client waits for slot 1. Slots 0 and 1 hold the same command." in reader.hint
    while reader.do("play").state.get("plays"):
        reader.do("go", "9999")
    assert "The client has its answer, from slot 1. Slots 0 and 1 hold the same" in reader.hint
    reader.click("What if it did harm?")
    assert reader.headline == "A client orders one tea, and pays for two."


def test_a_retry_is_applied_twice_without_a_sequence_number_and_once_with_it() -> None:
    reader = Reader().do("start log-one-tea-is-paid-twice").do("go", "9999")
    assert "data: bill = teatea" in reader.html
    reader.click("Next story").do("go", "9999")
    assert reader.html.count(">data: bill = tea<") == 2


def test_setup_commands_are_applied_before_the_first_step() -> None:
    text = "cluster node A B C\n\n# Before the story, A wants tea.\npropose A tea\n"
    run = played(text)
    assert run.last == 0
    run.end_preparation()
    run.perform("crash A")
    assert run.last == played(run.text_until(1)).last == 1


def test_a_caption_explains_why_a_request_gets_no_slot() -> None:
    reader = Reader().do("start log").do("write A", "tea = hot")
    told = reader.do("write A", "tea = hot").headline
    assert told.endswith("Another client has just asked for the same, so one slot is enough.")
    for drink in ("milk", "soup", "juice", "water"):
        told = reader.do("write A", f"{drink} = cold").headline
    assert told.endswith("It waits: 4 slots are open, and the pipeline is full.")


def test_a_log_elects_a_new_leader_after_losing_one() -> None:
    reader = Reader().click("Write a log").do("act crash A").do("play").do("play").do("play")
    reader.do("go", "9999")
    assert re.search(r"leads with 2\.[BC]", reader.html)


def test_hints_lead_from_the_first_click_to_the_next_lesson() -> None:
    reader = Reader()
    reader.click("Tea, please!")
    assert "Click a message to deliver it" in reader.hint
    reader.click("May I begin")
    assert reader.hint.endswith("A can go on: B's yes is on the way.")
    reader.click("Yes.")
    assert reader.hint.endswith("Besides its own vote, A still needs one more: 2 of 3 are enough.")
    reader.click("Please vote").click("Let C ask for cocoa")
    reader.do("play").do("go", "99").click("Take lesson 2")
    assert LESSONS[1].task in reader.html


def test_a_hint_refers_to_the_node_in_the_headline() -> None:
    reader = Reader().click("Coffee, please!").do("act propose A tea")
    assert reader.headline.startswith("A wants tea.")
    assert reader.hint.endswith("Besides its own yes, A still needs one more: 2 of 3 are enough.")


def test_after_a_crash_the_hint_moves_to_another_node() -> None:
    reader = Reader().click("Tea, please!").do("act crash A")
    assert reader.hint.strip() == (
        "A has left ballot 1.A, but others can start one. Let C ask for cocoa"
    )
    reader.click("Let C ask").do("play").do("go", "99")
    assert reader.headline.startswith("All running nodes know that cocoa is chosen.")
    assert reader.hint.strip().startswith("Nothing can change it anymore.")


def test_hints_in_a_log_lead_from_a_leader_to_its_crash() -> None:
    reader = Reader().click("Write a log")
    assert "write something at A." in reader.hint
    reader.do("write A", "tea = hot")
    assert reader.hint.endswith("Click a message to deliver it, or let time pass.")
    reader.do("play").do("go", "99")
    assert reader.hint.strip() == "Write more, or crash A and let time pass."
    assert 'value="tea = cold"' in reader.html


def test_the_exported_picture_contains_its_values_as_text() -> None:
    reader = Reader().do("propose A", "<b>tea</b>").do("play").do("go 99").do("open picture")
    found = re.search(r'href="data:image/svg\+xml,([^"]*)"', reader.html)
    assert found is not None
    drawn = unquote(found[1])
    assert drawn.startswith("<svg")
    assert "&lt;b&gt;tea" in drawn
    on_screen = re.search(r'<svg class="space-time"[^>]*>(.*?)</svg>', reader.html)
    assert on_screen is not None
    assert on_screen[1] in drawn.replace("\n", "")


def test_a_ballot_with_lost_messages_can_be_retried() -> None:
    reader = Reader().click("Tea, please!").click("✕").click("✕")
    assert reader.headline == "A message from A to C is lost."
    assert reader.hint.strip() == (
        "Besides its own yes, A still needs one more, but none is coming. Let A retry"
    )
    assert reader.click("Let A retry").headline == "A asks again: may I begin ballot 1.A?"
    reader.click("May I begin").click("Yes.").click("✕").click("✕").click("✕")
    assert reader.click("Let A retry").headline == "A asks again for votes for tea."
    assert reader.html.count(">votes tea</text>") == 1
    reader.click("Please vote")
    assert "it is chosen" in reader.headline


def test_a_lesson_continues_after_a_lost_reply() -> None:
    reader = Reader().do("lesson 1").do("act propose C cocoa").do("act deliver C>B prepare 1.C")
    reader.do("act lose B>C promise 1.C 1.A=tea")
    assert reader.hint.endswith("but none is coming. Let C retry")
    reader.click("Retry")  # on the card of C
    reader.do("act deliver C>B prepare 1.C").click("Yes. In 1.A")
    assert reader.headline.endswith("C must propose it, not cocoa.")


def test_a_node_retries_with_a_higher_ballot_after_a_nack() -> None:
    reader = Reader().do("act crash C").do("act propose A tea").do("act propose B coffee")
    reader.do("act deliver A>B prepare 1.A").do("act deliver B>A nack 1.A promised 1.B")
    assert reader.click("Retry").headline == "A wants tea. So it asks: may I begin ballot 2.A?"


def test_no_retry_is_offered_without_a_reachable_quorum() -> None:
    reader = Reader().do("act propose A tea").do("act crash B").do("act crash C")
    assert reader.hint.endswith("but none is coming. Restart B")


def test_a_slot_keeps_its_color_after_its_votes_are_discarded() -> None:
    run = played(f"{LOG}ask A put tea hot\nrun 0.1\nask A put milk cold\n")
    cells = run.beats[-1].nodes["A"].cells
    card = join(log_card(run, PageState(at=run.last), run.beats[-1].nodes["A"], "A"))
    assert [cell.slot for cell in cells] == [1]
    assert 'class="b0 known" title="slot 0: tea = hot, chosen in 1.A"' in str(card)
