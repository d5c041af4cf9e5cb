"""A random walk through the page's own controls, with reloads, Back and a second tab.

`WALK_SEED=NUMBER` repeats a walk, except for the timing of playback.
"""

# ruff: noqa: T201 - pytest shows the transcript of a test that fails

from __future__ import annotations

import os
from random import Random

import pytest
from playwright.sync_api import ConsoleMessage, Page

from lab import test_browser
from lab.reader import Reader
from lab.test_browser import opened
from lab.test_browser_promises import settle
from support.seeds import seed_for

pytestmark = pytest.mark.long

browser = test_browser.browser
lab = test_browser.lab
page = test_browser.page

STEPS = 60
STARTS = ("", "lesson-3", "lesson-18", "log", "without-adopts-a-vote", "lecture.3")
TEXTS = ("coffee", "k = thé vert", "said yes", "", "\\u0041", "show", "heal", "crash B", "crahs A")

CONTROLS = ":is(button:enabled, [role=button], input:enabled):visible:not([type=range])"

# Stop the timers of playback and of the search, so that only the walk changes the page.
NO_TIMERS = "window.setTimeout = () => 0"

READ_PAGE = """(html) => {
    const page = html ? new DOMParser().parseFromString(html, "text/html") : document;
    const all = (selector, read) => [...page.querySelectorAll(selector)].map(read);
    return {
        step: all("output", (it) => it.textContent),
        context: all(".context b, .removed s, .task", (it) => it.textContent),
        cards: all(".card", (card) => {
            const facts = card.cloneNode(true); // a link does not say who has taken over a story
            facts.querySelectorAll("form, button, .wish[title]").forEach((it) => it.remove());
            // The form also moves a leader's data from the footer to the heading.
            const data = /^(leads with \\S+) \u00b7 [^\u00b7]* = [^\u00b7]*?( \u00b7|$)/;
            for (const it of facts.querySelectorAll(":not(:has(*))")) {
                it.textContent = it.textContent.replace(data, "$1$2");
            }
            return facts.textContent.trim();
        }),
        marks: all("main .mark", (it) => it.dataset.node + it.dataset.step + it.classList),
    };
}"""

FIND_DISAGREEMENTS = """() => {
    const all = (selector, root = document) => [...root.querySelectorAll(selector)];
    const problems = [];
    for (const node of all(".board .node")) {
        const name = node.querySelector("h2").textContent;
        const marks = all(`.board .mark[data-node="${name}"]`);
        const power = marks.findLast((mark) => mark.matches(".crash, .restart"));
        const isDown = node.querySelector(".down") !== null;
        if (power?.matches(".restart") && isDown) problems.push(`${name} is up`);
        const hasCrashed = marks.at(-1)?.querySelector("title")?.textContent === "crashes";
        if (hasCrashed && !isDown) problems.push(`${name} is down`);
        const labels = marks.map((mark) => mark.querySelector("title")?.textContent);
        const vote = labels.findLast((label) => label?.startsWith("votes "))?.slice(6);
        const card = all("dd", node)[1]?.textContent;
        const isPlain = !document.querySelector(".removed, .task, .watching");
        if (isPlain && vote && card === "\u2013") problems.push(`${name} has voted for ${vote}`);
        for (const { dataset } of all(".letter", node)) {
            const arrow = `.board .arrow.waiting[data-from="${dataset.from}"][data-to="${name}"]`;
            if (!document.querySelector(arrow)) problems.push(`no arrow ${dataset.from}>${name}`);
        }
    }
    return problems;
}"""


def use_a_control(tab: Page, random: Random) -> str:
    """Click a button, or type into a field. The menu would soon leave each run, so it is rare."""
    area = "dialog" if tab.locator("dialog").count() else ".page > :not(header)"
    if area != "dialog" and random.random() < 0.1:
        area = ".page > header"
    controls = tab.locator(area).locator(CONTROLS)
    chosen = controls.nth(random.randrange(controls.count()))
    name = chosen.evaluate("it => it.outerHTML.slice(0, 120)")
    if chosen.evaluate("it => it.type === 'text'"):
        text = random.choice(TEXTS)
        chosen.fill(text)
        chosen.press("Enter")
        return f"{name} {text!r}"
    chosen.press("Space")
    return name


def go_back(tab: Page) -> None:
    if tab.evaluate("navigation.canGoBack"):
        tab.evaluate(
            "new Promise((r) => { addEventListener('popstate', () => r()); history.back(); })"
        )


def link_of(tab: Page) -> str:
    return tab.evaluate("location.hash")


def check(tab: Page) -> None:
    """The page has no trouble, its picture agrees with its nodes, and its link opens it."""
    settle(tab)
    assert tab.locator("body").get_attribute("data-trouble") is None
    assert tab.evaluate(FIND_DISAGREEMENTS) == []
    again = Reader().do("link", link_of(tab))
    if tab.get_by_label("Paper terms").is_checked():
        again.do("terms")
    if not tab.locator(".home").count():  # its script animates the marks
        assert tab.evaluate(READ_PAGE, "") == tab.evaluate(READ_PAGE, again.html)


@pytest.mark.parametrize("start", STARTS)
def test_a_random_walk_finds_nothing_untrue(page: Page, start: str) -> None:
    seed = int(os.environ.get("WALK_SEED", seed_for(start, 0)))
    print(f"WALK_SEED={seed}")
    random = Random(seed)
    errors: list[str] = []

    def note_error(message: ConsoleMessage) -> None:
        if message.type == "error":
            errors.append(message.text)

    page.context.on("console", note_error)
    page.context.add_init_script(NO_TIMERS)
    tabs = [opened(page.context, f"{page.url}#{start}") for _ in range(2)]
    for _ in range(STEPS):
        if random.random() < 0.15:
            tabs.reverse()
        tab, other = tabs
        links = link_of(tab), link_of(other)
        tab.bring_to_front()
        move = random.choices(["control", "reload", "back", "end"], [16, 1, 2, 2])[0]
        if move == "control":
            move = use_a_control(tab, random)
        elif move == "reload":
            tab.reload()
        elif move == "back":
            go_back(tab)
        else:
            tab.locator("body").press("End")
        print(move)
        check(tab)
        if move == "reload":  # it shortens a link whose run equals the story
            assert link_of(tab) in {links[0], Reader().do("link", links[0]).link}
        assert link_of(other) == links[1]
        assert errors == []
