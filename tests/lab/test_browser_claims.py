"""In a real browser, the page says only what the run shows, and keeps work and focus."""

import re

import pytest
from playwright.sync_api import expect

from lab import test_browser
from lab.test_browser import choose_tea, headline, show
from lab.test_browser_promises import (
    click,
    control,
    enter,
    hint,
    press,
    settle,
    share,
    student_of,
)

pytestmark = pytest.mark.long

browser = test_browser.browser
lab = test_browser.lab
page = test_browser.page


def deliver_everything(page):
    page.locator(".time").get_by_role("button", name="Deliver everything").click()
    settle(page)
    press(page, "End")


def solved_lessons(page):
    click(page, "Lessons")
    return int(re.search(r"solved (\d+)", page.locator("[data-progress]").inner_text())[1])


def find_failure(page):
    click(page, "Find a failure")
    hint(page, "Found, in")
    press(page, "End")


def compare_failure(page, rule):
    show(page, f"without-{rule}")
    find_failure(page)
    click(page, "Compare with the rule")
    return page.locator(".beside .hint")


def ask_question(page):
    page.get_by_label("Quiz me").click()
    click(page, "Tea, please!", "A→B")


def save_picture(page):
    click(page, "Picture")
    with page.expect_download() as saved:
        page.get_by_role("link", name="Save as SVG").click()
    return saved.value.path().read_text()


# Claims.


@pytest.mark.parametrize(
    ("lesson", "back", "node", "drink"), [(2, 4, "C", "cocoa"), (3, 9, "B", "coffee")]
)
def test_a_changed_setup_earns_no_credit(page, lesson, back, node, drink):
    show(page, f"lesson-{lesson}")
    for _ in range(back):
        press(page, "ArrowLeft")
    enter(page, f"What {node} wants", drink)
    press(page, "End")
    deliver_everything(page)
    hint(page, "You have changed the setup")
    assert solved_lessons(page) == 0


def test_a_failed_attempt_gets_its_true_reason(page):
    show(page, "lesson-2")
    enter(page, "What C wants", "cocoa")
    enter(page, "What B wants", "coffee")
    deliver_everything(page)
    hint(page, "C learned the result before it could ask for votes, so this attempt failed.")


def test_tea_on_the_first_screen_solves_lesson_1(page):
    choose_tea(page)
    hint(page, "That was lesson 1.")
    assert solved_lessons(page) == 1


def test_a_run_that_goes_on_with_all_rules_is_not_lesson_1(page):
    show(page, "break-adopts-a-vote.99")
    click(page, "Compare with the rule", "Continue with all rules")
    deliver_everything(page)
    hint(page, "Nothing can change it anymore.")
    expect(page.locator(".guide")).not_to_contain_text("lesson 1")


def test_another_solution_after_show_me_says_why_it_does_not_count(page):
    show(page, "lesson-3")
    click(page, "Show me")
    press(page, "End")
    press(page, "ArrowLeft")
    click(page, "B→A Please vote for coffee")
    hint(page, "After “Show me”, a lesson counts only if you try it again.")


@pytest.mark.parametrize("rule", ["promise-survives", "vote-survives"])
def test_the_run_with_the_rule_finishes_although_its_disks_hung(page, rule):
    expect(compare_failure(page, rule)).to_contain_text(re.compile("Chosen below: (tea|coffee)"))
    click(page, "Continue with all rules")
    expect(page.locator(".card.knows")).to_have_count(3)


def test_a_button_frees_a_disk_that_hangs(page):
    show(page, "lesson-3")
    enter(page, "Command", "hang B")
    enter(page, "What B wants", "coffee")
    click(page, "Free its disk")
    expect(control(page, "B→C")).to_be_enabled()


@pytest.mark.parametrize(
    ("rule", "difference"),
    [
        ("vote-may-change", "Chosen above: nothing. Chosen below: cocoa."),
        ("late-comers-are-told", "Above: P knows no decision. Below: All running nodes know"),
        ("late-read-has-its-own-round", "The second “read” gets “up to slot 0”."),
        ("quorum-of-votes", "Above: A wrongly believes that coffee is chosen. Below: No node"),
    ],
)
def test_a_comparison_says_what_differs(page, rule, difference):
    expect(compare_failure(page, rule)).to_contain_text(difference)


@pytest.mark.parametrize("command", ["deliver all to C", "run"])
def test_a_cut_link_holds_its_messages(page, command):
    click(page, "Tea, please!")
    enter(page, "Command", "cut A-C")
    enter(page, "Command", command)
    page.get_by_role("textbox", name="Command").blur()
    press(page, "End")
    page.reload()
    enter(page, "Command", "heal")
    expect(page.locator("[data-do='act deliver A>C prepare 1.A']")).to_be_enabled()


# Work.


@pytest.mark.parametrize("name", ["Show me", "Try again"])
def test_a_shared_lesson_keeps_its_question(page, name):
    show(page, "lesson-3")
    student = student_of(page, share(page, "What does B see?"))
    click(student, name)
    expect(student.locator(".task")).to_contain_text("What does B see?")


def test_an_exercise_keeps_its_question_in_the_cluster_of_the_search(page):
    show(page, "without-adopts-the-highest")
    student = student_of(page, share(page, "Which vote counts?"))
    find_failure(student)
    expect(student.locator(".task")).to_have_text("Which vote counts?")


def test_the_score_of_the_quiz_survives_a_reload(page):
    ask_question(page)
    click(page, "Yes. I have not voted yet.")
    page.reload()
    expect(page.locator(".time")).to_contain_text("1 of 1 right")


def test_each_drop_is_a_step(page):
    click(page, "Tea, please!", "Drop this message", "Drop this message")
    page.reload()
    press(page, "ArrowLeft")
    expect(page.locator(".letter")).to_have_count(1)


def test_a_double_click_answers_once_wherever_it_lands(page):
    ask_question(page)
    control(page, "I vote for tea.").click()
    settle(page)
    control(page, "Continue without the rule").dispatch_event("click", {"detail": 2})
    settle(page)
    expect(page.locator(".removed")).to_have_count(0)
    expect(page.locator(".time")).to_contain_text("0 of 1 right")


@pytest.mark.parametrize(
    ("answer", "score"), [("I vote for tea.", "0 of 1"), ("Yes. I have not voted yet.", "1 of 1")]
)
def test_two_clicks_before_the_response_count_once(page, answer, score):
    ask_question(page)
    control(page, answer).evaluate("button => { button.click(); button.click(); }")
    settle(page)
    expect(page.locator(".time")).to_contain_text(score)
    expect(page.locator(".hint.trouble")).to_have_count(0)


def test_the_quiz_says_that_it_pauses_without_a_rule(page):
    ask_question(page)
    click(page, "I vote for tea.", "Continue without the rule")
    hint(page, "so it pauses here")
    expect(page.get_by_label("Quiz paused")).to_be_checked()


def test_the_search_offers_to_start_from_step_0(page):
    show(page, "without-adopts-the-highest")
    enter(page, "What A wants", "tea")
    page.get_by_role("button", name="Find a failure").click()
    page.get_by_role("button", name="Search from step 0").click()
    hint(page, "Found, in")


# Focus and layout.


@pytest.mark.parametrize(
    ("link", "names"),
    [
        ("lesson-1", ["A→B", "B→A", "A→B Please vote", "Next lesson"]),
        ("", ["Tea, please!", "Drop this message", "Drop this message"]),
    ],
)
def test_the_arrow_keys_work_after_the_focused_button_has_gone(page, link, names):
    show(page, link)
    click(page, *names)
    step = page.locator("output").inner_text()
    page.keyboard.press("ArrowLeft")
    expect(page.locator("output")).not_to_have_text(step)


def test_a_question_of_the_quiz_gets_the_focus(page):
    ask_question(page)
    expect(page.locator(".answers button").first).to_be_focused()
    control(page, "I vote for tea.").press("Enter")
    expect(page.get_by_role("button", name="Continue", exact=True)).to_be_focused()


def test_the_error_of_a_command_is_in_view_in_a_low_window(page):
    page.set_viewport_size({"width": 1024, "height": 640})
    show(page, "lesson-3")
    page.evaluate("scrollTo(0, 9999)")
    enter(page, "Command", "crsh A")
    expect(page.get_by_text("'crsh' is not a command")).to_be_in_viewport(ratio=1)
    expect(page.get_by_role("textbox", name="Command")).to_be_in_viewport(ratio=1)


def test_on_a_phone_the_ring_stays_in_view_when_a_link_is_cut(page):
    page.set_viewport_size({"width": 390, "height": 750})
    click(page, "Tea, please!")
    for verb in ("Cut", "Restore"):
        page.get_by_label(f"{verb} the link between A and B").click()
        settle(page)
        expect(page.locator(".cables .ring")).to_be_in_viewport(ratio=1)


def test_the_main_button_is_whole_on_the_smallest_phone(page):
    page.set_viewport_size({"width": 320, "height": 568})
    click(page, "Tea, please!")
    assert page.locator(".play").evaluate("it => it.scrollWidth <= it.clientWidth")
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")


def test_the_picture_of_a_comparison_has_both_runs_and_the_rule(page):
    show(page, "break-adopts-a-vote.99")
    click(page, "Compare with the rule")
    rule = page.locator(".removed s").inner_text()
    picture = save_picture(page)
    assert picture.count('data-key="lane-A"') == 2
    assert "With the rule: " in picture
    assert f"Removed: {rule[:40]}" in picture


def test_a_label_that_is_cut_has_an_ellipsis(page):
    page.set_viewport_size({"width": 390, "height": 750})
    show(page, "06-a-late-accept-changes-nothing.99")
    labels = page.locator(".mark:has(> text)").evaluate_all(
        "all => all.map((it) => [it.querySelector('text'), it.querySelector('title')]"
        ".map((part) => part.textContent))"
    )
    shortened = [label for label, whole in labels if label != whole]
    assert shortened
    assert all(label.endswith("…") for label in shortened), shortened


@pytest.mark.parametrize(
    ("link", "command", "answer"),
    [
        ("lesson-3", "propose B green tea", "in double quotes"),
        ("log", "ask A put tea very hot", "in double quotes"),
        ("lesson-3", 'propose B "say "hi""', "A quote inside a value needs a backslash"),
    ],
)
def test_an_error_about_quotes_says_so(page, link, command, answer):
    show(page, link)
    enter(page, "Command", command)
    hint(page, answer)


def test_an_error_shows_accents_as_typed(page):
    show(page, "without-adopts-a-vote")
    enter(page, "What A wants", "thé vert")
    click(page, "A→B", "B→A")
    headline(page, "thé vert")
    enter(page, "Command", "deliver A>B prepare 7.A")
    hint(page, 'accept 1.A="thé vert"')
