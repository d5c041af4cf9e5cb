"""The workbench in the lab.

To regenerate its picture:

    PICTURES=docs/learn .venv/bin/pytest -m long tests/workbench/test_page.py
"""

import html
import json
import logging
import os
import random
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect, sync_playwright

from paxos.cli import main
from paxos.lab._workbench.clicks import Workbench
from paxos.lab.server import LabServer
from paxos.workbench._run import Run
from paxos.workbench._submission import load
from workbench.bugs import MULTI
from workbench.tutorial import CHECKPOINTS

WITHOUT_ADOPTION = CHECKPOINTS[3].source


def click(workbench: Workbench, action: str, state=None, value: str = "") -> dict:
    request = {"do": action, "state": state, "value": value}
    return json.loads(workbench.answer(json.dumps(request).encode()))


def test_a_link_restores_the_page_after_any_click():
    seed = random.randrange(1 << 32)
    choose = random.Random(seed).choice
    workbench = Workbench(load(str(MULTI)), Run(is_log=True))
    page = click(workbench, "link")
    for _ in range(40):
        enabled = re.findall(r'<button(?![^>]* disabled)[^>]* data-do="([^"]*)"', page["html"])
        page = click(workbench, html.unescape(choose(enabled)), page["state"])
        page = click(workbench, "pause", page["state"])  # a link does not start playback
        assert click(workbench, "link", value=page["link"]) == page, f"seed {seed}"


def test_a_link_of_release_0_8_0_shows_its_failure(tmp_path):
    link = (Path(__file__).parent / "fixtures" / "link-0.8.0.txt").read_text().strip()
    (tmp_path / "mine.py").write_text(WITHOUT_ADOPTION)
    workbench = Workbench(load(str(tmp_path / "mine.py")), Run())
    text = html.unescape(click(workbench, "link", value=link)["html"])
    assert "B decides 'cider' in slot 0, but A has already decided 'soda'." in text


def test_the_command_opens_a_long_link_with_the_log_of_each_step(tmp_path, monkeypatch):
    link = (Path(__file__).parent / "fixtures" / "link-0.8.0.txt").read_text().strip()
    source = WITHOUT_ADOPTION.replace("self.number = 0", "self.number = 0; logging.error('hello')")
    (tmp_path / "mine.py").write_text(f"import logging; logging.basicConfig()\n{source}")
    pages = []
    monkeypatch.setattr(logging.root, "handlers", [])
    monkeypatch.setattr(
        LabServer, "serve_forever", lambda lab: pages.append(lab.on_click(b'{"do": "link"}'))
    )
    assert main(["lab", "--no-browser", "--with", str(tmp_path / "mine.py"), link]) == 0
    assert "has already decided" in pages[0]
    assert "ERROR:root:hello" in pages[0]


@pytest.mark.parametrize("link", ["#lesson-3", "#3.abc", "#x."])
def test_a_damaged_link_is_explained(link):
    workbench = Workbench(load(str(MULTI)), Run())
    assert "this link is truncated" in click(workbench, "link", value=link)["html"]


@pytest.fixture
def address(tmp_path):
    (tmp_path / "mine.py").write_text(WITHOUT_ADOPTION)
    command = [sys.executable, "-m", "paxos", "lab", "--with", "mine.py:Mine", "--no-browser"]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as lab:
        try:
            yield next(line.split()[-1] for line in lab.stdout if "The lab is open" in line)
        finally:
            lab.kill()


@pytest.fixture
def page(address):
    chromium = shutil.which("chromium") or shutil.which("google-chrome")
    if chromium is None:
        pytest.skip("there is no Chromium on PATH")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium)
        page = browser.new_page(viewport={"width": 1280, "height": 800}, reduced_motion="reduce")
        page.set_default_timeout(60_000)
        expect.set_options(timeout=60_000)
        page.on("pageerror", lambda error: pytest.fail(f"in the page: {error}"))
        page.goto(address)
        yield page
        browser.close()


@pytest.mark.long
def test_the_keys_of_the_lab_move_through_the_run(page):
    position = page.locator("output")
    expect(position).to_have_text(re.compile(r"^0 /"))
    page.keyboard.press("PageDown")
    expect(position).to_have_text(re.compile(r"^1 /"))
    page.keyboard.press("PageUp")
    expect(position).to_have_text(re.compile(r"^0 /"))
    page.keyboard.press("p")
    expect(position).to_have_text(re.compile(r"^2 /"))
    page.keyboard.press("p")
    expect(page.get_by_role("button", name="Play")).to_be_enabled()
    expect(page.locator("[data-after]")).to_have_count(0)


@pytest.mark.long
def test_the_way_back_to_the_first_run_keeps_the_branch(page):
    headline = page.locator(".now")
    page.get_by_label("Node A").get_by_role("button", name="Crash").click()
    page.get_by_role("button", name="Back to the first run").click()
    expect(headline).to_have_text("The nodes start.")
    page.go_back()
    expect(headline).to_have_text("A crashes.")


@pytest.mark.long
def test_an_edit_of_the_file_is_noticed_when_the_student_returns(page, tmp_path):
    expect(page.locator(".now")).to_have_text("The nodes start.")
    (tmp_path / "mine.py").write_text(CHECKPOINTS[-1].source)
    page.evaluate("dispatchEvent(new Event('focus'))")
    expect(page.locator(".guide")).to_contain_text("mine.py has changed, but this is the old code")


@pytest.mark.long
def test_a_student_opens_a_failure_steps_back_and_branches(page, tmp_path):
    headline = page.locator(".now")
    position = page.locator("output")
    page.get_by_role("button", name="Jump to the failure").click()
    expect(headline).to_contain_text("has already decided")
    failure = headline.inner_text()
    last = int(position.inner_text().split()[-1])
    culprit = page.get_by_label(f"Node {failure[0]}")
    expect(culprit.locator(".changed", has_text="chosen")).to_be_visible()
    page.screenshot(path=Path(os.environ.get("PICTURES", tmp_path)) / "workbench.png")

    page.keyboard.press("Home")
    expect(position).to_have_text(f"0 / {last}")
    page.keyboard.press("End")
    expect(headline).to_have_text(failure)
    page.keyboard.press("ArrowLeft")
    expect(position).to_have_text(f"{last - 1} / {last}")
    expect(culprit).to_contain_text("chosenNone")
    assert Axe().run(page).response["violations"] == []

    culprit.get_by_role("button", name="Crash").click()
    expect(headline).to_have_text(f"{failure[0]} crashes.")
    expect(page.locator(".milestone.bad")).to_have_count(0)
    page.screenshot(path=tmp_path / "branch.png")

    page.reload()
    expect(headline).to_have_text(f"{failure[0]} crashes.")
    page.go_back()
    page.get_by_role("button", name="Jump to the failure").click()
    expect(headline).to_have_text(failure)
