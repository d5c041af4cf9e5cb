"""The page in a real browser: its script, layout and accessibility.

The pictures in the documentation are made here. To regenerate them, name their directory:

    PICTURES=docs/learn .venv/bin/pytest -m long tests/lab/test_browser.py

`SHOTS=DIRECTORY` keeps a screenshot of each step of the stories about a log.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from io import BytesIO
from pathlib import Path

import pytest
from axe_playwright_python.sync_playwright import Axe
from PIL import Image
from playwright.sync_api import Browser, BrowserContext, Locator, Page, expect, sync_playwright

from lab.log_course import IDEAS
from lab.test_lessons import solved as solved_lesson
from paxos.lab._text.lessons import COURSE, LESSONS
from paxos.lab.server import LabServer
from paxos.proof.scenario.transcript import shipped

pytestmark = pytest.mark.long

CHROMIUM = next(
    filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None
)
TIMEOUT = 60_000
"""How long to wait for anything (ms)."""


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    if CHROMIUM is None:
        pytest.skip("there is no Chromium on PATH")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM)
        yield browser
        browser.close()


@pytest.fixture(scope="module")
def lab() -> Iterator[LabServer]:
    with LabServer(0) as there:
        thread = threading.Thread(target=there.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        yield there
        there.shutdown()
        thread.join()


def opened(context: BrowserContext, address: str) -> Page:
    """Open the page, and fail for any error in its script."""
    context.set_default_timeout(TIMEOUT)
    expect.set_options(timeout=TIMEOUT)
    page = context.new_page()
    page.on("pageerror", lambda error: pytest.fail(f"in the page: {error}"))
    page.goto(address)
    expect(page.locator(".now")).to_be_attached()
    return page


@pytest.fixture
def page(browser: Browser, lab: LabServer) -> Iterator[Page]:
    context = browser.new_context(viewport={"width": 1280, "height": 720}, reduced_motion="reduce")
    yield opened(context, lab.origin)
    context.close()


def headline(page: Page, words: str) -> None:
    expect(page.locator(".now")).to_contain_text(words)


def pictures(default: Path) -> Path:
    return Path(os.environ.get("PICTURES", default))


def show(page: Page, link: str) -> None:
    """Follow a link, and wait until the page shows it."""
    page.evaluate(
        """async (link) => {
            const { style } = document.documentElement;
            const pause = () => new Promise((r) => setTimeout(r, 2));
            await new Promise(requestAnimationFrame); // so that a pending resize event comes first
            // Requests are sent one at a time, so all earlier ones are shown when this one is sent.
            const original = window.fetch;
            window.fetch = (url, options) => {
                if (JSON.parse(options.body).do === "link") {
                    window.fetch = original;
                    style.removeProperty("--pace"); // every answer sets it again
                }
                return original(url, options);
            };
            history.pushState(null, "", `#${link}`);
            dispatchEvent(new PopStateEvent("popstate"));
            while (window.fetch !== original || !style.getPropertyValue("--pace")) await pause();
        }""",
        link,
    )


def deliver(page: Page, *messages: str) -> None:
    """Click messages, one after the other, and wait until each has arrived."""
    for words in messages:
        letter = page.locator(".letter", has_text=words).first
        key = letter.get_attribute("data-key")
        letter.locator(".open").click()
        expect(page.locator(f"[data-key={key}]")).to_have_count(0)


def choose_tea(page: Page) -> None:
    page.get_by_role("button", name="Tea, please!").click()
    deliver(page, "May I begin", "Yes.", "Please vote")
    headline(page, "it is chosen, and no node knows it yet")


def write_a_log(page: Page) -> None:
    page.get_by_role("button", name="Start over").click()
    page.get_by_role("button", name="Write a log").click()
    page.get_by_role("button", name="Write", exact=True).click()
    headline(page, "A client asks A: write tea = hot. So A asks for votes for slot 0.")
    deliver(page, "Slot 0")
    headline(page, "A and B have voted.")


def test_a_decision_can_be_made_and_rewound_by_mouse(page: Page) -> None:
    choose_tea(page)
    page.get_by_role("button", name="Let C ask for cocoa").click()
    deliver(page, "May I begin ballot 1.C", "Yes. In 1.A")
    headline(page, "C must propose it, not cocoa.")
    page.go_back()
    headline(page, "A says yes to ballot 1.C")
    page.go_forward()
    headline(page, "C must propose it, not cocoa.")


def test_no_message_label_is_clipped(page: Page) -> None:
    page.get_by_role("button", name="Coffee, please!").click()
    deliver(page, "May I begin", "Yes.", "Please vote")
    page.get_by_role("button", name="Let C ask for cocoa").click()
    deliver(page, "May I begin ballot 1.C")
    expect(page.locator(".letter", has_text="Yes. In 1.B, I voted for coffee.")).to_be_visible()
    widths = "all => all.map((each) => each.scrollWidth - each.clientWidth)"
    assert not any(page.locator(".letter .open").evaluate_all(widths))


def test_a_decision_can_be_made_by_keyboard_alone(page: Page) -> None:
    page.locator("body").press("Tab")
    while "Tea" not in page.evaluate("document.activeElement.textContent"):
        page.keyboard.press("Tab")
    for told in ("A wants tea", "B says yes", "", "", ""):
        page.keyboard.press("Enter")
        headline(page, told)
        expect(page.locator(".open:focus, .play:focus")).to_have_count(1)
    page.keyboard.press("Home")
    headline(page, "Three nodes must agree")
    page.keyboard.press("End")
    expect(page.locator("output")).to_have_text(re.compile(r"^(\d+) / \1$"))
    page.keyboard.press("PageUp")
    expect(page.locator("output")).not_to_have_text(re.compile(r"^(\d+) / \1$"))


def test_typed_text_and_focus_stay_while_the_page_changes(page: Page) -> None:
    page.get_by_role("button", name="Tea, please!").click()
    field = page.get_by_label("What C wants")
    field.fill("<b>milk</b>")
    field.press("End")
    page.evaluate("document.querySelector('.letter .open').click()")
    headline(page, "says yes")
    expect(field).to_have_value("<b>milk</b>")
    expect(field).to_be_focused()
    field.press("Enter")
    headline(page, "C wants <b>milk</b>.")


def test_a_slider_moves_through_time(page: Page) -> None:
    choose_tea(page)
    slider = page.get_by_label("Step", exact=True)
    slider.fill("1")
    headline(page, "A wants tea")
    slider.press("ArrowRight")
    headline(page, "B says yes")


def test_a_link_leads_to_its_step_and_a_damaged_one_to_a_new_run(page: Page) -> None:
    choose_tea(page)
    link = page.url
    other = opened(page.context, link)
    headline(other, "it is chosen")
    other.goto("about:blank")
    other.goto(link[:-9])
    expect(other.locator(".hint")).to_contain_text("That link is damaged")


def test_a_story_autoplays_until_stopped(page: Page) -> None:
    page.get_by_role("button", name="Watch a story").click()
    headline(page, "A wants tea")
    page.locator(".play").click()
    expect(page.locator(".play")).to_have_text("Play")


def test_the_page_answers_while_it_searches_for_a_failure(page: Page) -> None:
    page.evaluate("location.hash = 'without-vote-survives'")
    page.get_by_role("button", name="Find a failure").click()
    expect(page.locator(".hint")).to_contain_text("no failure yet")
    page.get_by_role("button", name="Propose").first.click()
    headline(page, "A wants tea")
    expect(page.locator("[data-after]")).to_have_count(0)


def test_a_dialog_opens_and_closes(page: Page) -> None:
    page.get_by_role("button", name="Stories", exact=True).click()
    expect(page.get_by_role("dialog")).to_be_visible()
    page.keyboard.press("Escape")
    expect(page.get_by_role("dialog")).to_have_count(0)


def test_the_picture_of_a_run_is_saved_as_a_file(page: Page) -> None:
    choose_tea(page)
    page.get_by_role("button", name="Picture").click()
    with page.expect_download() as saved:
        page.get_by_role("link", name="Save as SVG").click()
    assert saved.value.suggested_filename == "paxos.svg"
    assert "have voted for tea" in saved.value.path().read_text()


def test_an_exercise_is_copied_without_the_steps_that_follow(page: Page) -> None:
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    choose_tea(page)
    page.get_by_label("Step", exact=True).fill("1")
    headline(page, "A wants tea")
    page.get_by_role("button", name="Share").click()
    page.get_by_label("Question").fill("Can coffee win?")
    page.get_by_role("button", name="Copy as exercise").click()
    expect(page.locator(".hint")).to_contain_text("Copied")
    expect(page.locator("output")).to_have_text("1 / 4")
    copied = page.evaluate("navigator.clipboard.readText()")
    show(page, copied.removeprefix("paxos lab "))
    expect(page.locator(".task")).to_have_text("Can coffee win?")
    expect(page.locator("output")).to_have_text("1 / 1")


def test_a_stopped_server_is_reported(browser: Browser) -> None:
    context = browser.new_context()
    with LabServer(0) as there:
        thread = threading.Thread(target=there.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        page = opened(context, there.origin)
        there.shutdown()
        thread.join()
    page.route("**/ask", lambda route: route.abort())
    page.get_by_role("button", name="Tea, please!").click()
    expect(page.locator("body[data-trouble^='The lab is not responding']")).to_be_visible()
    context.close()


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_axe_finds_no_accessibility_violations(page: Page, scheme: str) -> None:
    page.emulate_media(color_scheme=scheme, reduced_motion="reduce")
    for prepare in (
        lambda: None,
        lambda: choose_tea(page),
        lambda: page.get_by_role("button", name="Stories", exact=True).click(),
        lambda: page.get_by_role("button", name="Close").click(),
        lambda: page.get_by_role("button", name="Break a rule", exact=True).click(),
        lambda: page.get_by_role("button", name="If promises report votes").click(),
        lambda: page.get_by_role("button", name="Watch what goes wrong").click(),
        lambda: page.get_by_role("button", name="Compare with the rule").click(),
        lambda: write_a_log(page),
        lambda: show(page, "lesson-4"),
        lambda: show(page, "lecture.2.12"),
        lambda: show(page, "lecture.5"),
    ):
        prepare()
        expect(page.locator("body.busy")).to_have_count(0)
        found = Axe().run(page, options={"resultTypes": ["violations"]})
        assert found.violations_count == 0, found.generate_report()


@pytest.mark.parametrize(
    ("name", "width", "height"),
    [("lab", 1280, 720), ("lab-phone", 390, 844), ("lab-beamer", 1920, 1080)],
)
def test_the_layout_fits_and_a_screenshot_is_saved(
    browser: Browser, lab: LabServer, tmp_path: Path, name: str, width: int, height: int
) -> None:
    context = browser.new_context(
        viewport={"width": width, "height": height}, reduced_motion="reduce"
    )
    page = opened(context, lab.origin)
    choose_tea(page)
    page.get_by_role("button", name="Let C ask for cocoa").click()
    deliver(page, "May I begin ballot 1.C", "Yes. In 1.A")
    page.evaluate("document.activeElement.blur()")
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
    if width > height:
        assert page.evaluate("document.documentElement.scrollHeight <= innerHeight")
    page.screenshot(path=(pictures(tmp_path) if name == "lab" else tmp_path) / f"{name}.png")
    for dialog in ("Lessons", "Stories", "Cluster", "Break a rule"):
        page.get_by_role("button", name=dialog, exact=True).click()
        place = page.get_by_role("dialog").bounding_box()
        assert place is not None
        assert place["y"] > 0, dialog
        page.get_by_role("button", name="Close").click()
        expect(page.get_by_role("dialog")).to_have_count(0)
    context.close()


def test_a_screenshot_of_a_log_is_saved(page: Page, tmp_path: Path) -> None:
    page.get_by_role("button", name="Stories", exact=True).click()
    page.get_by_role("button", name="A new leader fills a hole in the log").click()
    page.locator(".play").click()
    while "Slot 0 is chosen: a no-op." not in (before := page.locator(".now").inner_text()):
        page.keyboard.press("PageDown")
        expect(page.locator(".now")).not_to_have_text(before)
    page.evaluate("document.activeElement.blur()")
    assert page.evaluate("document.documentElement.scrollHeight <= innerHeight")
    page.screenshot(path=pictures(tmp_path) / "lab-log.png")


def test_a_screenshot_of_two_runs_is_saved(page: Page, tmp_path: Path) -> None:
    page.evaluate("location.hash = 'break-disk-before-vote.14'")
    headline(page, "although tea is chosen, too!")
    page.get_by_role("button", name="Compare with the rule").click()
    expect(page.locator(".beside")).to_contain_text("Chosen above: tea and cocoa.")
    page.evaluate("document.activeElement.blur()")
    expect(page.locator(".time")).to_be_in_viewport(ratio=1)  # and so are both runs above it
    page.screenshot(path=pictures(tmp_path) / "lab-two-runs.png", full_page=True)


LAYOUT_PROBLEMS = """() => {
  const problems = [], box = (element) => element.getBoundingClientRect();
  const texts = document.querySelectorAll(".space-time text, .bubble");
  const labels = [...texts].filter((e) => e.textContent).map((e) => [e, box(e)]);
  labels.forEach(([one, a], i) => {
    const frame = box(one.ownerSVGElement ?? one);
    if (a.left < frame.left - 1 || a.right > frame.right + 1) problems.push(one.textContent);
    for (const [other, b] of labels.slice(i + 1)) {
      const wide = Math.min(a.right, b.right) - Math.max(a.left, b.left);
      const high = Math.min(a.bottom, b.bottom) - Math.max(a.top, b.top);
      if (wide > 1 && high > 1) problems.push(`overlap: ${one.textContent} / ${other.textContent}`);
    }
  });
  for (const control of document.querySelectorAll(".page :is(button, input):not([hidden])")) {
    const a = box(control), frame = box(control.closest(".card, .node, .page"));
    const sides = [frame.left - a.left, a.right - frame.right];
    const overhang = Math.max(...sides, frame.top - a.top, a.bottom - frame.bottom);
    if (a.width && overhang > 1) problems.push(`clipped: ${control.textContent}`);
  }
  if (document.documentElement.scrollWidth > innerWidth) problems.push("the page is too wide");
  if (box(document.querySelector(".time")).bottom > innerHeight) problems.push("no playback");
  return problems;
}"""


@pytest.mark.parametrize(("width", "height"), [(1280, 720), (390, 750)])
def test_no_story_or_lesson_has_overlapping_labels_or_clipped_controls(
    page: Page, width: int, height: int
) -> None:
    page.set_viewport_size({"width": width, "height": height})
    stories = [f"{name}.999" for name in shipped()] + [f"{name}.7" for name in [*shipped()][::5]]
    lessons = [f"lesson-{number + 1}" for number in range(len(LESSONS))]
    lecture = [f"lecture.{number}.999" for number in (1, 2, 3, 4)]
    problems = {}
    for link in (*stories, *lessons, *lecture):
        show(page, link)
        problems[link] = page.evaluate(LAYOUT_PROBLEMS)
        if link.endswith(".999") and link in stories:
            page.evaluate("document.querySelector('[data-do=take]').click()")
            page.wait_for_selector("[data-do=take]", state="detached")
            problems[f"{link}, taken over"] = page.evaluate(LAYOUT_PROBLEMS)
    assert {link: found for link, found in problems.items() if found} == {}


LAPTOP = {"width": 1400, "height": 900}


def click_and_wait(page: Page, control: Locator) -> None:
    """Click a control that extends the run, and skip to the end of what it causes."""
    before = page.url
    control.click()
    expect(page).not_to_have_url(before)
    page.keyboard.press("End")
    expect(page.locator("output")).to_have_text(re.compile(r"^(\d+) / \1$"))


def control_for(page: Page, line: str) -> Locator:
    """Return the visible control that performs a line of a solution."""
    match line.split():
        case ["play"]:
            return page.get_by_role("button", name="Let time pass")
        case ["ask", node, "put", key, value]:
            expect(page.get_by_label(f"Write at {node}")).to_have_value(f"{key} = {value}")
            return page.locator(f"[data-key=node-{node}] form button")
        case _:
            return page.locator(f':is(button, .cable)[data-do="act {line}"]')


def solve_by_clicking(page: Page, number: int) -> None:
    page.set_viewport_size(LAPTOP)
    page.get_by_role("button", name="Lessons", exact=True).click()
    page.get_by_role("button", name=LESSONS[number].title).click()
    expect(page.locator(".task")).to_have_text(LESSONS[number].task)
    for line in LESSONS[number].solution:
        expect(page.locator("[data-solved]")).to_have_count(0)
        click_and_wait(page, control_for(page, line))
    expect(page.locator("[data-solved]")).to_be_visible()
    assert page.evaluate(LAYOUT_PROBLEMS) == []
    keep_screenshot(page, f"lesson-{number + 1}-solved")
    page.get_by_role("button", name="See the same steps with the rule").click()
    expect(page.locator(".beside")).to_contain_text("Below:")
    keep_screenshot(page, f"lesson-{number + 1}-with-the-rule")
    assert page.evaluate(LAYOUT_PROBLEMS) == []


def keep_screenshot(page: Page, name: str) -> None:
    if "SHOTS" in os.environ:
        page.screenshot(path=Path(os.environ["SHOTS"], f"{name}.png"))


@pytest.mark.parametrize("number", IDEAS)
def test_a_lesson_about_a_log_is_solved_by_clicking(page: Page, number: int) -> None:
    solve_by_clicking(page, number)


@pytest.mark.parametrize("name", [LESSONS[number].story for number in IDEAS])
def test_no_step_of_a_story_about_a_log_covers_a_label(page: Page, name: str) -> None:
    page.set_viewport_size(LAPTOP)
    page.emulate_media(reduced_motion="no-preference")
    seek = "(ms) => document.getAnimations().forEach((a) => { a.pause(); a.currentTime = ms; })"
    show(page, name)
    last = int(page.get_by_label("Step", exact=True).get_attribute("max"))
    for step in range(last + 1):
        expect(page.locator("output")).to_have_text(f"{step} / {last}")
        page.evaluate(seek, 500)
        assert page.evaluate(LAYOUT_PROBLEMS) == [], f"while the messages of step {step} travel"
        page.evaluate("document.getAnimations().forEach((a) => a.finish())")
        assert page.evaluate(LAYOUT_PROBLEMS) == [], step
        keep_screenshot(page, f"{name}-{step:02}")
        page.keyboard.press("PageDown")


def test_the_layout_check_notices_overlaps_and_clipping(page: Page) -> None:
    show(page, "03-a-dead-proposers-value-lives.99")
    page.evaluate("document.querySelector('.space-time').style.fontSize = '40px'")
    page.evaluate("document.querySelector('.card').style.height = '20px'")
    assert {"overlap:", "clipped:"} <= {
        found.split()[0] for found in page.evaluate(LAYOUT_PROBLEMS)
    }


def test_on_a_phone_the_picture_stays_in_view_below_the_caption(page: Page) -> None:
    page.set_viewport_size({"width": 390, "height": 750})
    show(page, "lesson-1")
    deliver(page, "A\u2192C")
    page.evaluate("scrollTo(0, 300)")
    caption, picture = (page.locator(name).bounding_box() for name in (".told", ".space-time"))
    assert picture["y"] == pytest.approx(caption["height"], abs=1)
    page.locator("[data-do='lesson 0']").dispatch_event("click")
    expect(page.locator("h1")).to_be_in_viewport()


def test_a_new_badge_never_grows_over_its_neighbor(page: Page) -> None:
    show(page, "break-adopts-a-vote.99")
    page.locator(".milestone.new text").evaluate("e => e.style.animationPlayState = 'paused'")
    page.emulate_media(reduced_motion="no-preference")
    scales = page.locator(".milestone.new text").evaluate(
        "e => e.getAnimations()[0].effect.getKeyframes().map(it => parseFloat(it.scale) || 1)"
    )
    assert max(scales) <= 1


def test_a_long_value_does_not_widen_the_page(page: Page) -> None:
    show(page, "without-adopts-a-vote")
    page.get_by_label("What A wants").fill("w" * 200)
    page.get_by_label("What A wants").press("Enter")
    deliver(page, "May I begin", "Yes.", "Please vote")
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")


def test_solved_lessons_and_paper_terms_survive_a_reload(page: Page) -> None:
    show(page, "lesson-1")
    deliver(page, "May I begin", "Yes.", "Please vote")
    page.get_by_label("Paper terms").click()
    expect(page.locator(".letter", has_text="Accepted(1.A, tea)")).to_be_visible()
    page.reload()
    expect(page.locator(".letter", has_text="Accepted(1.A, tea)")).to_be_visible()
    page.get_by_role("button", name="Lessons", exact=True).click()
    expect(page.locator(".lessons .solved")).to_have_text("What is a decision? lesson-1")


def test_messages_are_animated_unless_motion_is_reduced(page: Page) -> None:
    page.get_by_role("button", name="Tea, please!").click()
    deliver(page, "May I begin")
    assert page.evaluate("document.getAnimations().length") == 0
    page.emulate_media(reduced_motion="no-preference")
    note = "({ animationName }) => document.head.classList.add(animationName)"
    page.evaluate(f"addEventListener('animationstart', {note})")
    deliver(page, "Yes.")
    expect(page.locator("head.travel.write")).to_have_count(1)


def test_the_first_screen_autoplays_and_is_recorded_as_an_animation(
    browser: Browser, lab: LabServer, tmp_path: Path
) -> None:
    context = browser.new_context(viewport={"width": 1280, "height": 720})
    context.clock.install(time=0)
    context.clock.pause_at(1)
    page = opened(context, lab.origin)
    seek = "(ms) => document.getAnimations().forEach((a) => { a.pause(); a.currentTime = ms; })"
    instants = (120, 240, 360, 480, 600, 780, 1000, 1350, 2400)
    frames, durations = [], []
    for _, caption in COURSE.demo:
        expect(page.locator(".captions .new")).to_have_text(caption)
        for instant in instants:
            page.evaluate(seek, instant)
            shot = page.screenshot(clip=page.locator(".demo").bounding_box())
            frames.append(Image.open(BytesIO(shot)).convert("RGB"))
            durations.append(1500 if instant == instants[-1] else 120)
        page.evaluate("document.getAnimations().forEach((a) => a.finish())")
        context.clock.run_for(2700)
    context.close()
    sample = Image.new("RGB", (frames[0].width, 4 * frames[0].height))
    for place, number in enumerate((12, 40, 66, -1)):
        sample.paste(frames[number], (0, place * frames[0].height))
    palette = sample.quantize(96, Image.Quantize.FASTOCTREE)
    first, *rest = (frame.quantize(palette=palette, dither=Image.Dither.NONE) for frame in frames)
    file = pictures(tmp_path) / "lab.gif"
    first.save(file, save_all=True, append_images=rest, duration=[*durations[:-1], 4000], loop=0)
    assert len({frame.tobytes() for frame in frames}) > 4 * len(COURSE.demo)
    assert file.stat().st_size < 1_000_000


def test_the_web_site_runs_python_in_the_browser(browser: Browser, tmp_path: Path) -> None:
    if shutil.which("npm") is None:
        pytest.skip("there is no npm on PATH, which fetches Python for the browser")
    directory = tmp_path / "site"
    subprocess.run([sys.executable, "-m", "paxos", "lab", "--site", str(directory)], check=True)

    class Quiet(SimpleHTTPRequestHandler):
        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), partial(Quiet, directory=str(directory))) as site:
        thread = threading.Thread(target=site.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        context = browser.new_context(viewport={"width": 1280, "height": 720})
        page = opened(context, f"http://127.0.0.1:{site.server_address[1]}/")
        choose_tea(page)  # from files, while Python starts
        early = context.new_page()
        early.route("**/worker.js", lambda route: route.abort())  # so only files can answer
        early.goto(f"http://127.0.0.1:{site.server_address[1]}/#lesson-3")
        expect(early.locator(".task")).to_have_text(LESSONS[2].task)
        early.close()
        page.locator("html:not([data-python=starts])").wait_for(timeout=10 * TIMEOUT)
        assert page.locator("html").get_attribute("data-python") == "runs"
        page.get_by_role("button", name="Crash C").click()
        headline(page, "C has crashed.")
        page.evaluate("location.hash = 'without-adopts-a-vote'")
        page.get_by_role("button", name="Find a failure").click()
        expect(page.locator(".hint")).to_contain_text("Found, in")
        write_a_log(page)
        page.emulate_media(reduced_motion="reduce")
        for number in IDEAS:
            solve_by_clicking(page, number)
        page.evaluate("location.hash = 'without-adopts-in-every-slot'")
        page.get_by_role("button", name="Find a failure").click()
        expect(page.locator(".hint")).to_contain_text("Found, in")
        context.close()
        site.shutdown()
        thread.join()


def test_a_long_lesson_with_four_nodes_fits_a_laptop(page: Page) -> None:
    page.set_viewport_size({"width": 1366, "height": 650})
    show(page, solved_lesson(24).link[1:])
    picture = page.locator(".board .space-time").bounding_box()
    bar = page.locator(".time").bounding_box()
    assert picture is not None
    assert bar is not None
    assert picture["width"] > 900
    assert picture["y"] + picture["height"] <= bar["y"] + 1
    assert bar["y"] + bar["height"] <= 650
