"""In a real browser, the page keeps a reader's work, and does what it and its manual say."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from playwright.sync_api import Locator, Page, expect

from lab import test_browser
from lab.test_browser import deliver, headline, opened, show
from lab.test_own_code import begin
from paxos.proof.rules.table import rule_of

pytestmark = pytest.mark.long

browser = test_browser.browser
lab = test_browser.lab
page = test_browser.page


def settle(page: Page) -> None:
    """Wait until the page has the answers to all its requests."""
    expect(page.locator("body:not([aria-busy]) .page")).to_be_attached()


def control(page: Page, name: str) -> Locator:
    return page.get_by_role("button", name=re.compile(f"^{name}")).first


def click(page: Page, *names: str) -> None:
    for name in names:
        page.get_by_role("button", name=name).first.click()
        settle(page)


def enter(page: Page, label: str, text: str) -> None:
    field = page.get_by_role("textbox", name=label)
    field.fill(text)
    field.press("Enter")
    settle(page)


def press(page: Page, key: str) -> None:
    page.locator("body").press(key)
    settle(page)


def hint(page: Page, words: str) -> None:
    expect(page.locator(".guide .hint")).to_contain_text(words)


def share(page: Page, question: str = "") -> str:
    """Return the command that Share copies."""
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    click(page, "Share")
    enter(page, "Question", question)
    hint(page, "Copied")
    return page.evaluate("navigator.clipboard.readText()")


def student_of(page: Page, command: str) -> Page:
    return opened(page.context, f"{page.url.partition('#')[0]}#{command.rsplit(maxsplit=1)[-1]}")


def test_no_message_crosses_a_cut_link(page: Page) -> None:
    show(page, "lesson-3")
    enter(page, "What B wants", "coffee")
    page.get_by_label("Cut the link between B and C").press("Enter")
    expect(control(page, "B→C")).to_be_disabled()
    enter(page, "Command", "deliver B>C prepare 2.B")
    hint(page, "The link B-C is cut")
    page.get_by_label("Restore the link between B and C").press("Enter")
    click(page, "B→C")
    expect(control(page, "C→B")).to_be_enabled()


@pytest.mark.parametrize(
    ("line", "answer"),
    [
        ("crahs A", "is not a command"),
        ("show", "C promised none"),
        ("show A", "A promised 1.A"),
        ("heal", "heal has no effect"),
        ("run", "run has no effect"),
        ("run 1", "run 1 has no effect"),
        ("tick B", "tick B has no effect"),
    ],
)
def test_a_command_without_effect_is_answered_and_keeps_the_later_steps(
    page: Page, line: str, answer: str
) -> None:
    show(page, "lesson-3")
    enter(page, "What B wants", "coffee")
    click(page, "B→C", "Back", "Back")
    link = page.url
    enter(page, "Command", line)
    hint(page, answer)
    assert page.url == link


def test_a_question_of_the_quiz_keeps_the_later_steps(page: Page) -> None:
    click(page, "Tea, please!", "A→B", "Back")
    page.get_by_label("Quiz me").click()
    click(page, "A→C")
    headline(page, "What will it say?")
    expect(page.locator("output")).to_have_text("1 / 2")


def test_a_second_tab_erases_no_solved_lesson(page: Page) -> None:
    other = opened(page.context, f"{page.url}#lesson-1")
    deliver(other, "May I begin", "Yes.", "Please vote")
    hint(other, "Solved!")
    other.close()
    click(page, "Glossary", "Close")
    page.get_by_label("Paper terms").click()
    settle(page)
    page.reload()
    click(page, "Lessons")
    expect(page.locator("[data-progress]")).to_contain_text("solved 1 of")


def test_a_shown_solution_never_counts_as_solved(page: Page) -> None:
    show(page, "lesson-1")
    click(page, "Show me")
    press(page, "End")
    page.reload()
    hint(page, "That is one solution.")
    other = opened(page.context, page.url)
    click(other, "Lessons")
    expect(other.locator("[data-progress]")).to_contain_text("solved 0 of")


def test_a_shared_mystery_keeps_its_secret(page: Page) -> None:
    show(page, "lesson-18")
    student = student_of(page, share(page, "Which rule is missing?"))
    expect(student.locator(".task")).to_contain_text("Which rule is missing?")
    expect(student.locator("body")).not_to_contain_text(re.compile("Removed|promise-refuses"))
    assert page.url.endswith("#lesson-18")


def test_a_shared_run_of_own_code_names_its_file(page: Page, tmp_path: Path) -> None:
    show(page, begin(tmp_path, "Forgetful").link[1:])
    enter(page, "What A wants", "tea")
    assert share(page).startswith(f"paxos lab --with {tmp_path / 'my.py'}:Forgetful 1.")


def test_a_shared_story_keeps_its_step(page: Page) -> None:
    show(page, "log-one-write.2")
    student = student_of(page, share(page, "What next?"))
    expect(student.locator("output")).to_have_text("2 / 2")


@pytest.mark.parametrize("proposers", ["", "A"])
def test_quorums_of_half_fail_and_are_compared(page: Page, proposers: str) -> None:
    click(page, "Cluster")
    for label, size in {"^Nodes": "4", "phase 1": "2", "phase 2": "2"}.items():
        page.get_by_role("combobox", name=re.compile(label)).select_option(size)
    page.get_by_role("button", name="Start", exact=True).click()
    for name in proposers:
        enter(page, f"What {name} wants", "tea")
    click(page, "Find a failure")
    hint(page, "Found, in")
    expect(page.locator(".card")).to_have_count(4)
    press(page, "End")
    click(page, "Compare with the rule")
    expect(page.locator(".other")).to_contain_text("With majorities")


@pytest.mark.parametrize("clipboard", ["undefined", "{ writeText: () => Promise.reject() }"])
def test_without_the_clipboard_the_text_to_copy_is_shown(page: Page, clipboard: str) -> None:
    page.evaluate(f"void Object.defineProperty(navigator, 'clipboard', {{ value: {clipboard} }})")
    show(page, "lesson-3")
    click(page, "Share", "Copy as exercise")
    field = page.get_by_label("Copy this")
    expect(field).to_have_value(re.compile(r"paxos lab \d+\.[\w-]+"))
    expect(field).to_be_focused()
    expect(page.locator("body")).not_to_contain_text("Copied")


def test_back_and_a_reload_leave_the_settings_alone(page: Page) -> None:
    click(page, "Tea, please!")
    switches = [page.get_by_label(label) for label in ("Paper terms", "Quiz me")]
    for switch in switches:
        switch.click()
        settle(page)
    page.go_back()
    headline(page, "one drink")
    for leave in (lambda: None, page.reload):
        leave()
        settle(page)
        for switch in switches:
            expect(switch).to_be_checked()


def test_a_comparison_survives_a_reload(page: Page) -> None:
    show(page, "break-adopts-a-vote.3")
    click(page, "Compare with the rule")
    page.reload()
    expect(control(page, "One run only")).to_be_visible()


def test_typed_text_stays_or_is_refused(page: Page) -> None:
    show(page, "log")
    enter(page, "Write at A", "my drink = green tea")
    hint(page, "A key is one word")
    enter(page, "Write at A", "drink = thé vert")
    headline(page, "write drink = thé vert.")
    show(page, "lesson-3")
    enter(page, "What B wants", "")
    hint(page, "The value is empty")
    page.get_by_label("What B wants").evaluate("field => { field.value = '\\ud800'; }")
    page.get_by_label("What B wants").press("Enter")
    hint(page, "cannot be shown")
    page.get_by_label("Paper terms").click()
    enter(page, "What B wants", "said yes \\ud800")
    headline(page, "B wants said yes \\ud800.")


def test_a_removed_rule_leads_to_its_failure(page: Page) -> None:
    show(page, "without-tokens-are-not-nodes")
    expect(page.locator(".removed")).to_contain_text("paxos sim --kind log --break tokens-are")
    show(page, "without-saved-means-synced")
    expect(page.locator(".now")).to_have_text("Without this rule, two values are chosen.")
    click(page, "Watch what goes wrong")
    press(page, "End")
    headline(page, "is chosen, too!")
    show(page, "break-quorum-of-votes")
    headline(page, "a node learns a value that is not chosen")


def test_a_wrong_answer_names_its_rule_and_can_go_on_without_it(page: Page) -> None:
    rule = rule_of("quorum-of-promises").rule
    page.get_by_label("Quiz me").click()
    click(page, "Tea, please!", "A→B", "I vote for tea.")
    hint(page, rule)
    click(page, "Continue without the rule")
    expect(page.locator(".removed")).to_contain_text(rule)
    expect(control(page, "A→B Please vote for tea")).to_be_visible()


def test_a_lesson_explains_another_spelling(page: Page) -> None:
    show(page, "lesson-3")
    enter(page, "What B wants", "Coffee")
    hint(page, "The task needs exactly “coffee”.")
    click(page, "B→C", "C→B", "B→C")
    hint(page, "this attempt failed. The task needs exactly “coffee”.")


def test_a_lecture_goes_on_after_a_comparison(page: Page) -> None:
    show(page, "lecture.3")
    press(page, "End")
    click(page, "Compare with the rule", "Continue with all rules")
    hint(page, "All rules hold now")
    page.reload()
    click(page, "Next story")
    expect(page.locator(".context")).to_contain_text("Story 4 of 4")


def test_the_controls_of_the_manual_are_always_there(page: Page) -> None:
    for go in (
        lambda: click(page, "Tea, please!"),
        lambda: click(page, "Crash C"),
        lambda: show(page, "break-adopts-a-vote.3"),
        lambda: click(page, "Compare with the rule"),
    ):
        go()
        for name in ("Share", "Picture", "Code", "Cut the link"):
            expect(control(page, name)).to_be_visible()
        expect(page.get_by_role("textbox", name="Command")).to_be_visible()


def test_a_second_enter_repeats_no_command_and_delivers_nothing(page: Page) -> None:
    show(page, "lesson-3")
    enter(page, "Command", "propose B coffee")
    field = page.get_by_role("textbox", name="Command")
    expect(field).to_be_focused()
    expect(field).to_have_value("")
    link = page.url
    page.keyboard.press("Enter")
    hint(page, "The command is empty")
    assert page.url == link


def test_on_a_small_phone_the_highlighted_message_is_in_view(page: Page) -> None:
    page.set_viewport_size({"width": 360, "height": 640})
    is_on_top = """letter => {
        const { left, top, bottom } = letter.getBoundingClientRect();
        const shows = (y) => letter.contains(document.elementFromPoint(left + 40, y));
        return shows(top + 2) && shows(bottom - 2);
    }"""
    for name in ("Tea, please!", "A→B", "B→A"):
        click(page, name)
        assert page.locator(".letter.next").first.evaluate(is_on_top), name
