"""The enumeration of deploys covers what it claims, repeats a run exactly, and finds bugs."""

import re
from random import Random

import pytest

import evidence
from operations.deploys import messages
from operations.deploys.covers import combinations_in, cover
from operations.deploys.plans import ROWS, Space, plan_named
from operations.deploys.reader import Choices
from operations.deploys.run import run_plan
from operations.deploys.site import DeployError
from paxos._engine.divergence import sources
from paxos._engine.divergence.findings import Advice
from paxos._engine.divergence.markers import Markers
from paxos._engine.divergence.observer import Observer
from paxos._engine.divergence.replay import ReplayCheck
from paxos._engine.divergence.rewrites import Rewrites
from paxos._engine.divergence.unsaved import UnsavedRecord
from paxos.cli._status import command as status_command
from paxos.testing._virtual_network import current_host


def combinations_of(plans, strength):
    return {combination for plan in plans for combination in combinations_in(plan, strength)}


@pytest.mark.parametrize("strength", [1, 2, 3, 4])
def test_a_cover_has_exactly_the_possible_combinations(strength):
    space = Space(
        edit=["fixes"],
        deploy=["B", "alone"],
        odd=["same"],
        end=["stop"],
        pace=["calm"],
        afterward=["back"],
        size=["small"],
        cause=["edit", "lost"],
        before=["nothing", "resolved"],
    )
    plans = cover(space, strength, Random(0))
    assert combinations_of(plans, strength) == combinations_of(space, strength)


def test_each_value_of_each_row_is_in_some_plan():
    values = {((row, value),) for row in ROWS for value in ROWS[row]}
    assert combinations_of(cover(Space(), 1, Random(0)), 1) == values


def test_a_name_identifies_its_plan():
    plans = Space().share(200, Random(0))
    assert [plan_named(str(plan)) for plan in plans] == plans


def test_a_short_name_has_the_first_value_of_each_further_row():
    name = "fixes-memory-alone-same-stop-calm-nothing-ready-no"
    assert plan_named(name) == plan_named(f"{name}-small-idle-edit-nothing-heedless")


def test_each_option_of_each_choice_is_tried():
    tried = []
    choices = Choices()
    while choices:
        first = choices.choose("AB")
        tried.append(first + choices.choose("XYZ" if first == "A" else "X"))
        choices = choices.following()
    assert tried == ["AX", "AY", "AZ", "BX"]


def test_a_name_with_a_gap_that_never_comes_is_refused():
    with pytest.raises(ValueError, match="only the gaps ready, deploy1wait, deploy1done"):
        plan_named("fixes-memory-alone-same-stop-calm-nothing-deploy2wait-no")


@pytest.mark.long
def test_a_run_repeats_exactly():
    plan = plan_named("rejects-sqlite-B-lagC-kill-calm-nothing-deploy1done-no")
    first, second = (re.sub(r"/\S+", "PATH", "\n".join(run_plan(plan))) for _ in range(2))
    assert first == second


@pytest.mark.long
@pytest.mark.parametrize("state", ["memory", "sqlite"])
def test_each_restarted_node_needs_a_snapshot_under_heavy_traffic(monkeypatch, state):
    installers = []
    on_install = Observer.on_install

    def record(observer, checksummer):
        if observer.on_change is not None:  # otherwise, it loads its own
            installers.append(current_host().name)
        on_install(observer, checksummer)

    monkeypatch.setattr(Observer, "on_install", record)
    steps = "BAC-same-stop-hasty-nothing-ready-no"
    run_plan(plan_named(f"harmless-{state}-{steps}-large-heavy-edit-nothing-careful"))
    assert installers == ["B", "A", "C"]


@pytest.fixture
def _status_always_succeeds(monkeypatch):
    monkeypatch.setattr(status_command, "status", lambda *_: (0, {}))


@pytest.mark.long
@pytest.mark.usefixtures("_status_always_succeeds")
def test_a_disagreement_without_an_alarm_is_found():
    with pytest.raises(DeployError, match="nodes disagree, and status succeeds"):
        run_plan(plan_named("reprices-memory-B-same-stop-calm-nothing-deploy1done-no"))


@pytest.mark.long
@pytest.mark.usefixtures("_status_always_succeeds")
def test_a_replay_that_undoes_a_call_is_found(monkeypatch):
    monkeypatch.setattr(Rewrites, "_add", lambda *_: None)
    with pytest.raises(DeployError, match="a call is undone"):
        run_plan(plan_named("rejects-memory-alone-same-stop-calm-nothing-ready-no"))


@pytest.mark.long
@pytest.mark.parametrize("edit", ["rejects", "reprices"])
def test_a_loss_after_a_kill_is_not_excused_if_a_disk_shows_it(monkeypatch, edit):
    monkeypatch.setattr(Rewrites, "_add", lambda *_: None)
    monkeypatch.setattr(status_command, "status", lambda *_: (0, {}))
    monkeypatch.setattr(messages, "reports_unchecked_replay", lambda _: True)
    with pytest.raises(DeployError, match="a call is undone"):
        run_plan(plan_named(f"{edit}-memory-alone-same-kill-calm-nothing-ready-no"))


@pytest.mark.long
def test_a_node_that_never_saves_checksums_is_found(monkeypatch):
    monkeypatch.setattr(UnsavedRecord, "add_state", lambda *_: None)
    with pytest.raises(DeployError, match="a call is undone"):
        run_plan(plan_named("reprices-memory-alone-same-kill-calm-nothing-ready-no"))


@pytest.mark.long
def test_a_call_that_changes_without_a_notice_when_a_difference_ends_is_found(monkeypatch):
    monkeypatch.setattr(ReplayCheck, "note_earlier_answers", lambda *_: None)
    steps = "alone-same-stop-calm-back-ready-deploy1done"
    with pytest.raises(DeployError, match="a call is undone"):
        run_plan(plan_named(f"reprices-memory-{steps}-small-idle-file-nothing-heedless"))


@pytest.mark.long
def test_a_leader_that_compares_nothing_after_an_edit_is_found(monkeypatch):
    monkeypatch.setattr(Markers, "advance", lambda _: False)
    steps = "BC-same-stop-calm-nothing-deploy1done-no"
    with pytest.raises(DeployError, match="nodes disagree, and status succeeds"):
        run_plan(plan_named(f"reprices-sqlite-{steps}-large-idle-edit-nothing-heedless"))


@pytest.mark.long
def test_advice_to_keep_a_changed_replay_is_found(monkeypatch):
    monkeypatch.setattr(sources, "_source_in", lambda group, _: min(group))
    steps = "A-same-stop-calm-nothing-ready-no"
    with pytest.raises(DeployError, match="a source without a first run"):
        run_plan(plan_named(f"reprices-memory-{steps}-small-idle-date-nothing-careful"))


@pytest.mark.long
def test_a_choice_that_loses_a_call_without_a_warning_is_found(monkeypatch):
    describe = Advice.__str__
    monkeypatch.setattr(Advice, "__str__", lambda advice: describe(advice).split(". ")[0])
    steps = "B-same-stop-calm-nothing-deploy1done-no"
    with pytest.raises(DeployError, match="loses a call without a warning"):
        run_plan(plan_named(f"reprices-memory-{steps}-small-idle-edit-nothing-careful"))


@pytest.mark.long
def test_the_chapter_of_the_evidence_can_be_run_and_rendered():
    chapter = evidence.CHAPTERS["deploys"]
    command = f"{chapter.commands[0]} --strength 1 --share 0"
    assert "| none |" in chapter.render({command: chapter.run(command)})
