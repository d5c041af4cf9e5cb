"""The quiz, and the removal of rules."""

from __future__ import annotations

from html import unescape

import pytest

from lab.reader import Reader
from paxos.lab._model.quiz import ROLE_RULES, possible_answers
from paxos.lab.play import played
from paxos.proof.rules.table import RULES, rule_of

SHOWN = [rule for rule in RULES if rule.scenario]


def asked_for_cocoa() -> Reader:
    """Tea is chosen, C asks for cocoa, and the reader wants to guess."""
    reader = Reader().click("Tea, please!").click("May I").click("Yes.").click("Please vote")
    return reader.click("Let C ask for cocoa").do("quiz")


def test_the_quiz_asks_before_revealing_a_nontrivial_reply() -> None:
    reader = asked_for_cocoa().click("May I begin ballot 1.C")
    assert reader.headline == "A receives: “May I begin ballot 1.C?” What will it say?"
    assert "Yes. In 1.A, I voted for tea." in reader.hint
    assert reader.place == (5, 5)


def test_the_first_message_brings_the_first_question() -> None:
    reader = Reader()
    assert "Quiz me" in reader.html
    reader.do("quiz").click("Tea, please!").click("May I begin")
    assert reader.headline == "B receives: “May I begin ballot 1.A?” What will it say?"
    assert reader.click("I vote for tea.").headline == "No. A has only asked to begin."
    assert reader.hint.startswith("B says: “Yes. I have not voted yet.”")
    assert rule_of("quorum-of-promises").rule in reader.hint
    assert reader.click("Continue").headline == "B says yes to ballot 1.A. It has not voted yet."


def test_the_quiz_in_a_log_offers_to_switch_to_a_single_decision() -> None:
    reader = Reader().click("Write a log")
    assert "Quiz me" in reader.html
    assert reader.do("quiz").hint.startswith("The quiz is about one decision with all rules,")
    reader.click("Start the quiz").click("May I begin")
    assert reader.headline == "B receives: “May I begin ballot 1.A?” What will it say?"


def test_a_wrong_proposal_is_answered_with_the_vote_that_forbids_it() -> None:
    reader = Reader().click("Tea, please!").click("May I").click("Yes.")
    reader.do("act deliver A>C accept 1.A=tea")
    assert (
        "C had promised nothing higher than 1.A, so it may vote. Its vote is a promise, too."
        in reader.hint
    )
    reader.click("Let C ask for cocoa").do("act deliver C>B prepare 2.C").do("quiz")
    reader.do("act deliver B>C promise 2.C nothing").click("Please vote for cocoa.")
    why = "C voted for tea in 1.A, so tea may be chosen already. C must propose it, not cocoa."
    assert reader.headline == f"No. {why}"
    assert reader.click("Continue").headline == why


def test_a_promise_is_not_mistaken_for_a_vote() -> None:
    reader = Reader().click("Tea, please!").click("May I begin").do("quiz").click("Yes.")
    assert reader.headline.startswith("A receives in ballot 1.A: “Yes. I have not voted yet.”")
    reader.click("tea is chosen!")
    assert reader.headline == "No. A has promises, but nobody has voted in 1.A yet."
    assert reader.hint.startswith("A says: “Please vote for tea.”")


def test_a_right_guess_lets_the_message_arrive() -> None:
    reader = asked_for_cocoa().click("May I begin ballot 1.C").click("Yes. In 1.A")
    assert reader.headline.startswith("A says yes to ballot 1.C, and reports")
    assert reader.hint.startswith("Right. C can go on: A's yes is on the way.")


def test_a_wrong_guess_is_corrected_and_shown_to_break_agreement() -> None:
    reader = asked_for_cocoa().click("May I begin ballot 1.C").click("I have not voted yet")
    rule = rule_of("promise-tells-of-the-vote").rule
    assert reader.headline == "No. A voted for tea in 1.A, and its yes must report that."
    reader.click("Continue without the rule")
    assert f"<s>{rule}</s>" in reader.html.replace("&#x27;", "'")
    reader.click("Yes. I have not voted yet.").click("C→A Please vote for cocoa")
    assert reader.headline == (
        "A and C have voted for cocoa: it is chosen, although tea is chosen, too!"
    )
    assert "You did it." in reader.hint


def test_a_late_vote_report_is_harmless_once_its_ballot_is_lost() -> None:
    reader = Reader().click("Coffee, please!").click("May I begin").click("Yes.")
    reader.do("act propose C cocoa").do("act deliver C>A prepare 1.C").click("A→C Yes.")
    reader.do("act deliver C>B prepare 1.C").do("quiz").click("Yes. In 1.B").click("for coffee")
    assert reader.headline == "No. C proposes only once in each ballot."
    assert reader.hint.startswith("C says nothing. The rule: A node proposes only one value")
    assert reader.click("Continue").hint.startswith(
        "The value coffee cannot be chosen in 1.B anymore: A and C have promised 1.C."
    )


def test_the_quiz_says_how_to_begin() -> None:
    assert Reader().do("quiz").hint.strip().endswith("predict the reply. Click a drink to begin.")


def test_a_reader_can_skip_a_quiz_question() -> None:
    reader = asked_for_cocoa().click("May I begin ballot 1.C").do("go -1")
    assert reader.place == (4, 5)
    assert "What will it say?" not in reader.headline


@pytest.mark.long
@pytest.mark.parametrize("rule", SHOWN, ids=[rule.id for rule in SHOWN])
def test_a_rule_is_asked_about_and_removed(rule: object) -> None:
    reader = Reader().do("open questions").do(f"rule {rule.id}")
    assert rule.lesson.question in unescape(reader.html)
    assert rule.rule not in unescape(reader.html)  # which is the answer
    reader.do(f"pick {rule.lesson.right}")
    assert 'class="right"' in reader.html
    assert 'class="wrong"' not in reader.html
    assert rule.rule in unescape(reader.html)
    reader.do("open rules").do(f"rule {rule.id}").click("Play without this rule")
    assert ("write something" if rule.is_of_a_log else "Click Propose") in reader.hint
    assert reader.do("go 0").headline.startswith("Without this rule, ")


def test_each_role_has_wrong_answers() -> None:
    run = played("cluster node A B C\npropose A tea\ndeliver A>B prepare 1.A\n")
    answers = possible_answers(run, "deliver A>C prepare 1.A")
    assert answers == {}  # here, all rules give the same answer
    run.perform("propose C cocoa")
    run.perform("deliver C>B prepare 1.C")
    answers = possible_answers(run, "deliver A>B prepare 1.A")
    assert answers["No. I have promised 1.C."] == ""
    assert set(answers.values()) - {""} <= set(ROLE_RULES)


def test_a_rule_is_explained_with_the_narration_of_its_story() -> None:
    html = unescape(Reader().do("open rules").do("rule adopts-a-vote").html)
    assert "Without it, for example: A and B vote for tea, so tea is chosen." in html
    assert "B knows of its vote for tea, but proposes coffee anyway." in html
