"""A reader's own class runs in the lab, and an error in it shows its line."""

from __future__ import annotations

from pathlib import Path

from lab.reader import Reader
from paxos.lab.play import FRESH
from paxos.lab.state import pack
from paxos.proof.rules.own_code import with_own_code

MINE = """\
from paxos import Accepted, Acceptor


class Forgetful(Acceptor):
    def receive_accept(self, accept):
        vote = accept.proposal
        return type(self)(vote.id, vote), Accepted(vote)

class Slip(Acceptor):
    def receive_accept(self, accept):
        return accept.no_such_field
"""


def begin(directory: Path, name: str) -> Reader:
    file = directory / "my.py"
    file.write_text(MINE)
    return Reader().do("link", f"#0.{pack(with_own_code(FRESH, f'{file}:{name}'))}")


def test_a_custom_class_can_break_agreement_but_the_built_in_one_cannot(tmp_path: Path) -> None:
    reader = begin(tmp_path, "Forgetful")
    assert "All nodes run your Forgetful." in reader.html
    for action in (
        "propose A tea",
        "deliver A>B prepare 1.A",
        "deliver B>A promise 1.A nothing",
        "propose C cocoa",
        "deliver C>B prepare 1.C",
        "deliver B>C promise 1.C nothing",
        "deliver A>B accept 1.A=tea",
        "deliver C>B accept 1.C=cocoa",
    ):
        reader.do(f"act {action}")
        assert not reader.state.get("is_trouble"), reader.hint
    assert "cocoa: it is chosen, although tea is chosen, too!" in reader.headline
    reader.click("See the same steps with our code")
    assert "Chosen above: tea and cocoa. Chosen below: cocoa." in reader.html
    reader.click("Continue with all rules")
    assert "Forgetful" not in reader.html


def test_an_exception_shows_its_line_and_the_steps_before_it(tmp_path: Path) -> None:
    reader = begin(tmp_path, "Slip")
    reader.do("act propose A tea").do("play")
    assert "my.py:11: `return accept.no_such_field`" in reader.hint
    assert reader.place[1] >= 2
    assert reader.click("Start over").headline == "Three nodes must agree on one value."
    assert "All nodes run your Slip." in reader.html
