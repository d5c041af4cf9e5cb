"""The main path in Firefox. Playwright drives only its own build, so this speaks WebDriver."""

import json
import shutil
import subprocess
from http.client import HTTPConnection

import pytest

from lab import test_browser

pytestmark = pytest.mark.long

lab = test_browser.lab

FIREFOX = shutil.which("firefox-esr") or shutil.which("firefox")
PREFERENCES = {"network.dns.disabled": True, "ui.prefersReducedMotion": 1}
ENTER = "\ue007"
END = "\ue010"
LEFT = "\ue012"

SETTLED = "//body[not(@aria-busy)]"


class Firefox:
    """A browser. Each search for an element waits until it is there."""

    def __init__(self, port):
        self.connection = HTTPConnection("127.0.0.1", port, timeout=120)
        self.path = "/session"
        options = {"args": ["-headless"], "prefs": PREFERENCES}
        wishes = {"moz:firefoxOptions": options, "timeouts": {"implicit": test_browser.TIMEOUT}}
        session = self.send("", capabilities={"alwaysMatch": wishes})
        self.path += f"/{session['sessionId']}"

    def send(self, path, method="POST", **body):
        self.connection.request(method, self.path + path, json.dumps(body) if body else "{}")
        response = self.connection.getresponse()
        value = json.load(response)["value"]
        assert response.status == 200, value["message"]
        return value

    def find(self, xpath):
        (element,) = self.send("/element", using="xpath", value=SETTLED + xpath).values()
        return f"/element/{element}"

    def sees(self, words):
        self.find(f'//*[contains(., "{words}")]')

    def click(self, *labels):
        for words in labels:
            self.send(self.find(f'//button[not(@hidden)][contains(., "{words}")]') + "/click")

    def type(self, label, text):
        self.send(self.find(f'//input[@aria-label="{label}"]') + "/value", text=text)

    def press(self, key):
        self.find("")
        keys = [{"type": kind, "value": key} for kind in ("keyDown", "keyUp")]
        self.send("/actions", actions=[{"type": "key", "id": "keyboard", "actions": keys}])


@pytest.fixture
def firefox():
    if FIREFOX is None or shutil.which("geckodriver") is None:
        pytest.skip("there is no Firefox with geckodriver on PATH")
    command = ["geckodriver", "--port", "0", "--websocket-port", "0", "--log", "info"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as driver:
        try:
            address = next(line for line in driver.stdout if "Listening on" in line)
            browser = Firefox(int(address.rpartition(":")[2]))
            yield browser
            browser.send("", "DELETE")
            browser.connection.close()
        finally:
            driver.kill()


def test_a_newcomer_solves_lessons_and_breaks_a_rule(firefox, lab):
    firefox.send("/window/rect", width=1280, height=900)
    firefox.send("/url", url=lab.origin)
    firefox.click("Take the lessons", "A→B", "B→A", "Please vote", "Next lesson")
    firefox.sees("Lesson 2")
    firefox.press(LEFT)
    firefox.sees("messages are lost")
    firefox.press(END)
    firefox.type("Command", f"propose C cocoa{ENTER}")
    firefox.click("Deliver everything")
    firefox.press(END)
    firefox.sees("C wanted cocoa, but had to propose tea.")

    firefox.send("/refresh")
    firefox.click("Lessons")
    firefox.sees("You have solved 2 of")

    firefox.click("Close", "Break a rule", "If promises report votes", "Play without this rule")
    firefox.click("Find a failure")
    firefox.sees("Found, in")
    firefox.press(END)
    firefox.click("Compare with the rule")
    firefox.sees("Chosen above: coffee and tea. Chosen below: coffee.")
    firefox.send("/back")
    firefox.sees("Can you make that happen?")
