"""The standard searches judge a user's class by safety and progress."""

import json
import re

import pytest

from paxos.cli import main
from paxos.cli._teaching import explore, explore_bounds
from paxos.proof.rules.own_code import adopt

MIXES_UP_BALLOTS = """\
from msgspec.structs import replace

from paxos.log import Log


class OldPromise(Log):
    def _receive_promise(self, sender, page):
        return super()._receive_promise(sender, replace(page, id=self.ballot))


class OldVote(Log):
    def _receive_accepted(self, sender, vote):
        return super()._receive_accepted(sender, replace(vote, id=self.ballot))


class OldBallotNumber(Log):
    @classmethod
    def recover(cls, identity, state, limits):
        return super().recover(identity, replace(state, ballot=0), limits)


class OldAnnouncement(Log):
    def _receive_chosen_below(self, sender, message):
        return super()._receive_chosen_below(sender, replace(message, id=self.promised))
"""

TEXTBOOK = """\
from paxos import Acceptor, Nack, Promise


class Textbook(Acceptor):
    def receive_prepare(self, prepare):
        if prepare.id < self.promised:
            return self, Nack(prepare.id, self.promised)
        return type(self)(prepare.id, self.accepted), Promise(prepare.id, self.accepted)
"""


@pytest.fixture
def textbook(tmp_path):
    file = tmp_path / "textbook.py"
    file.write_text(TEXTBOOK)
    return str(file)


@pytest.mark.long
@pytest.mark.parametrize("name", re.findall(r"class (\w+)", MIXES_UP_BALLOTS))
def test_a_log_that_mixes_up_two_ballots_fails_with_a_run(name, tmp_path, capsys):
    (tmp_path / "my.py").write_text(MIXES_UP_BALLOTS)
    assert main(["explore", "--with", f"{tmp_path}/my.py:{name}", "--json"]) == 1
    assert json.loads(capsys.readouterr().out)["scenario"]


def test_a_search_with_one_ballot_for_each_node_says_so(capsys):
    assert main(["explore", "--kind", "log", "--acceptors", "1", "--slots", "1", "--json"]) == 0
    assert "a second ballot of the same node" in capsys.readouterr().out


def test_a_class_of_a_user_need_not_have_the_states_of_the_specification(textbook):
    searches = explore_bounds.standard_searches("node", adopt(textbook))
    assert searches.keys() >= explore_bounds.SMALLER.keys()
    assert not [line for line in searches if "--spec" in line]


@pytest.mark.long
@pytest.mark.parametrize("has_own_limit", [False, True])
def test_only_the_default_limit_replaces_a_large_search(
    has_own_limit, textbook, monkeypatch, capsys
):
    monkeypatch.setattr(explore_bounds, "STANDARD", tuple(explore_bounds.SMALLER))
    monkeypatch.setattr(explore, "MAX_STATES_PER_SEARCH", 100_000)
    limit = ["--max-states", "1000"] if has_own_limit else []
    main(["explore", "--with", textbook, "--json", *limit])
    answer = json.loads(capsys.readouterr().out)
    assert answer["exhausted"] != has_own_limit
    for line in explore_bounds.SMALLER:
        assert (f"the rest of `{line}`" in answer["untested"]) != has_own_limit
