"""What `paxos try-deploy` concludes from each kind of evidence. `test_trials` gathers real ones."""

import pytest
from msgspec.structs import replace

from divergence.test_peer_digests import state
from divergence.tills import PAY, Book, Till
from paxos._engine.divergence.findings import Difference
from paxos._engine.divergence.record import Code, Deploy, Page, RunRecord, Sample
from paxos.runtime._try_deploy.rehearsal import (
    CALLS_PER_COMMAND,
    RECENT_CALLS,
    UNTYPED,
    Ending,
    Rehearsal,
    Run,
    has_every_call,
    rehearse,
    select_calls,
)
from paxos.runtime._try_deploy.trial_run import Activation, JobReport, Stages
from paxos.runtime._try_deploy.trial_verdict import Evidence, Pair, judge
from paxos.state_machine import CommandError, Replica, command
from paxos.state_machine._calls.composite import OBJECTS
from paxos.state_machine._disk import stored
from paxos.state_machine._fingerprints.command_code import ANY_COMMAND
from paxos.state_machine._fingerprints.interface import Aspect, MemberKind, Part
from paxos.state_machine._inspection.checksums import Key
from paxos.state_machine._replica.tracing import RunningCall
from paxos.state_machine._typed.versions import OBJECTS_MARK

STATE = state(cents=0)
OTHER_STATE = state(cents=1)
DEPLOYED = {"pay": 1}
EDITED = {"pay": 2}
STUCK = RunningCall(5, 0, False, PAY.payload)


def part(kind, path, aspect="ENCODING", checksum=0):
    member, _, _ = path.partition(".")
    return Part(MemberKind[kind], member, Aspect[aspect], path, since=1, checksum=checksum)


def run(ending="SUCCEEDED", slot=5, checksum=0, version=1, name="pay"):
    error = "a bug" if ending in {"CRASHED", "VIOLATED_CONSTRAINT"} else ""
    return Run(slot, name, version, Ending[ending], checksum, error)


def stages(present=(), empty=(), states=(("", STATE),), has_whole_history=False):
    on_present = Rehearsal(list(present), [("", STATE)])
    return Stages(on_present, Rehearsal(list(empty), list(states)), has_whole_history)


INTERFACE = (part("COMMAND", "pay"), part("ATTRIBUTE", "cents"))
REPORT = JobReport(
    version=1,
    commands=["pay"],
    signatures={"pay": 1},
    interface=INTERFACE,
    fingerprints=DEPLOYED,
    applied_below=8,
    runs=[run()],
    state=STATE,
    initial_state=STATE,
    dropped=[],
    lost={},
    doubtful={},
    difference=None,
    stages=stages(),
)
CODE = Code({"pay": 1}, {}, deploys=(Deploy(0, DEPLOYED),), interface=INTERFACE)
PAGE = Page({5: (0, ())}, Sample(8, STATE))


def tried(old=None, code=CODE, page=PAGE, stuck=None, has_whole_log=True, **new):
    """The log has the slots 2 to 7. `old` and `new` say how the reports differ from `REPORT`."""
    report = replace(REPORT, **new)
    pair = None if old is None else Pair(replace(REPORT, **old), report)
    return judge(Evidence(report, pair, RunRecord(code, page), 2, stuck, has_whole_log))


def verdict_of(trial):
    if trial.problems:
        return "unsafe"
    return "in doubt" if trial.doubts else "safe"


with_and_without_old_class = pytest.mark.parametrize("old", [None, {}], ids=["record", "--old"])


@with_and_without_old_class
def test_an_unchanged_class_is_approved_without_a_remark(old):
    trial = tried(old)
    assert (verdict_of(trial), trial.notes, trial.entries) == ("safe", [], 6)


def test_a_node_without_a_record_needs_the_old_class():
    (doubt,) = tried(code=None, page=Page()).doubts
    assert "has recorded no results" in doubt
    assert verdict_of(tried({}, code=None, page=Page())) == "safe"


@with_and_without_old_class
@pytest.mark.parametrize(
    "new",
    [
        {"lost": {"pad": "in slot 3"}},
        {"doubtful": {"pad": "in slot 3"}},
        {"difference": Difference(5, 5, in_results=True)},
        {"activation": Activation(failure="no such table")},
    ],
    ids=lambda new: next(iter(new)),
)
def test_a_failure_of_the_new_class_is_unsafe(old, new):
    assert verdict_of(tried(old, **new)) == "unsafe"


@pytest.mark.parametrize(("where", "verdict"), [("in slot 3", "safe"), ("in slot 4", "unsafe")])
def test_a_call_that_the_old_class_cannot_decode_either_is_not_lost(where, verdict):
    trial = tried({"doubtful": {"pad": where}}, doubtful={"pad": "in slot 3"})
    assert verdict_of(trial) == verdict


@pytest.mark.parametrize(
    ("new", "difference"),
    [
        ({"runs": [run(checksum=1)]}, Difference(5, 5, True, ("pay",))),
        ({"runs": [run("REJECTED")]}, Difference(5, 5, True, ("pay",))),
        ({"state": OTHER_STATE}, Difference(2, 7, attributes=("cents",))),
        ({"dropped": ["notes"], "applied_below": 2}, Difference(2, 2, attributes=("notes",))),
        (
            {"state": OTHER_STATE, "difference": Difference(4, 6, in_results=True)},
            Difference(4, 7, True, (), ("cents",)),
        ),
    ],
)
def test_the_replays_of_both_classes_are_compared(new, difference):
    assert tried({}, **new).difference == difference


@pytest.mark.parametrize(
    ("new", "problem"),
    [
        (stages([run(checksum=1)], [run()]), "repeat a call of pay:"),
        (stages([run()], [run("CRASHED")]), "repeat a call of pay (a bug)"),
        (stages([run()], [run()], [("pay", OTHER_STATE), ("", STATE)]), "repeat a call of pay"),
        (stages([run()], [run()], [("pay", STATE), ("", OTHER_STATE)]), "repeat the recent calls"),
    ],
)
def test_the_rehearsals_of_both_classes_are_compared(new, problem):
    old = stages([run()], [run()], [("pay", STATE), ("", STATE)])
    assert problem in tried({"stages": old}, stages=new).problems[0]


@pytest.mark.parametrize(("has_whole_log", "verdict"), [(True, "in doubt"), (False, "safe")])
def test_a_new_initial_value_matters_only_while_a_node_may_replay_all(has_whole_log, verdict):
    empty = stages(states=[("", OTHER_STATE)])
    trial = tried({}, has_whole_log=has_whole_log, initial_state=OTHER_STATE, stages=empty)
    assert verdict_of(trial) == verdict


RETYPED = {Key("cents", schema=1): 1}


@pytest.mark.parametrize(
    ("new", "not_compared"),
    [
        ({"state": RETYPED}, ["cents"]),
        ({"state": {Key("cents", schema=1): 0}}, []),
        ({"stages": stages(states=[("pay", STATE), ("", RETYPED)])}, ["cents"]),
        ({"state": OTHER_STATE}, []),
    ],
)
def test_other_bytes_under_another_schema_cannot_be_compared(new, not_compared):
    trial = tried({}, **new)
    assert trial.not_compared == not_compared
    assert ["the type has changed" in doubt for doubt in trial.doubts] == [True] * len(not_compared)


@pytest.mark.parametrize(
    ("sampled_below", "is_covered"), [(None, False), (5, False), (6, True), (8, True), (9, False)]
)
def test_a_recorded_state_counts_only_if_the_replay_reaches_it_after_the_last_call(
    sampled_below, is_covered
):
    page = replace(PAGE, state=sampled_below and Sample(sampled_below, STATE))
    trial = tried(page=page, runs=[run(slot=3), run(slot=5)])
    assert trial.not_compared == ([] if is_covered else ["cents"])
    assert ["--old" in doubt for doubt in trial.doubts] == ([] if is_covered else [True])


@pytest.mark.parametrize("has_outbox", [False, True])
def test_the_shared_objects_need_a_sample_only_if_the_class_has_effects(has_outbox):
    interface = INTERFACE + (part("EFFECT", "mail"),) * has_outbox
    objects = {Key(OBJECTS, schema=0): 0}
    trial = tried(
        code=replace(CODE, interface=interface), interface=interface, state=STATE | objects
    )
    assert trial.not_compared == [OBJECTS] * has_outbox


@with_and_without_old_class
@pytest.mark.parametrize(
    ("before", "after", "verdict"),
    [
        (None, part("COMMAND", "pay.tip"), "unsafe"),
        (part("COMMAND", "pay.tip"), None, "unsafe"),
        (part("COMMAND", "pay.tip"), part("COMMAND", "pay.tip", checksum=1), "unsafe"),
        (None, part("COMMAND", "pay.plan", "CHOICE"), "safe"),
        (None, part("COMMAND", "pay.plan", "MEANING"), "safe"),
        (part("COMMAND", "pay.plan", "CHOICE"), None, "unsafe"),
        (part("COMMAND", "pad"), None, "in doubt"),
        (part("EFFECT", "mail"), None, "in doubt"),
        (part("EFFECT", "mail.old", "BOUNDS"), None, "safe"),
        (None, part("MIGRATION", "first"), "safe"),
        (None, part("EFFECT", "mail"), "unsafe"),
        (None, part("ATTRIBUTE", "notes"), "unsafe"),
        (None, part("ATTRIBUTE", "pay", "BOUNDS"), "safe"),
        (part("ATTRIBUTE", "notes"), None, "safe"),
        (part("ATTRIBUTE", "cents.old"), part("ATTRIBUTE", "cents.new"), "in doubt"),
        (part("ATTRIBUTE", "notes"), part("ATTRIBUTE", "notes", checksum=1), "in doubt"),
        (part("ATTRIBUTE", "a", "BOUNDS"), part("ATTRIBUTE", "a", "BOUNDS", 1), "safe"),
        (part("ATTRIBUTE", "a", "MEANING"), part("ATTRIBUTE", "a", "MEANING", 1), "unsafe"),
        (part("MIGRATION", "first"), part("MIGRATION", "first", checksum=1), "unsafe"),
    ],
    ids=lambda each: f"{each.path} {each.aspect.name}" if isinstance(each, Part) else None,
)
def test_each_edit_of_the_interface_has_its_verdict(old, before, after, verdict):
    earlier = INTERFACE if before is None else (*INTERFACE, before)
    later = INTERFACE if after is None else (*INTERFACE, after)
    if old is None:
        trial = tried(code=replace(CODE, interface=earlier), interface=later)
    else:
        trial = tried({"interface": earlier}, interface=later)
    assert verdict_of(trial) == verdict


@pytest.mark.parametrize(
    ("signatures", "versions", "verdict"),
    [
        ({"pay": 1}, {}, "safe"),
        ({"pay": 2}, {}, "unsafe"),
        ({"pay": 2}, {"pay": 2}, "safe"),
        ({"pay": 1, "pad": 1}, {}, "in doubt"),
        ({"pay": 1, "pad": 1}, {"pad": 2}, "safe"),
        ({}, {}, "safe"),
    ],
)
def test_a_record_of_release_0_8_is_compared_by_its_signatures(signatures, versions, verdict):
    code = replace(CODE, signatures=signatures, versions=versions, interface=())
    assert verdict_of(tried(code=code)) == verdict
    assert verdict_of(tried({}, code=code)) == "safe"


@pytest.mark.parametrize(
    ("runs", "fingerprints", "is_tried"),
    [
        ([run()], EDITED, True),
        ([], DEPLOYED, True),
        ([], EDITED, False),
        ([], {}, False),
        ([run("REJECTED")], EDITED, False),
        ([run(version=0)], EDITED, False),
    ],
)
@with_and_without_old_class
def test_an_edited_command_needs_a_success_in_the_active_version(old, runs, fingerprints, is_tried):
    trial = tried(old if old is None else {"runs": runs}, runs=runs, fingerprints=fingerprints)
    assert trial.untried_commands == ([] if is_tried else ["pay"])
    assert verdict_of(trial) == ("safe" if is_tried else "in doubt")
    assert all(("Add --old" in doubt) == (old is None) for doubt in trial.doubts)


def test_a_success_without_a_recorded_result_needs_the_old_class():
    page = replace(PAGE, results={})
    assert tried(page=page, fingerprints=EDITED).untried_commands == ["pay"]
    assert tried({}, page=page, fingerprints=EDITED).untried_commands == []


def test_a_command_without_source_is_never_known_to_be_unchanged():
    assert tried(code=replace(CODE, deploys=()), runs=[], fingerprints={}).untried_commands


def test_an_untyped_class_has_one_fingerprint():
    code = replace(CODE, deploys=(Deploy(0, {ANY_COMMAND: 1}),))
    trial = tried(code=code, commands=[UNTYPED], fingerprints={ANY_COMMAND: 1})
    assert trial.untried_commands == []


@pytest.mark.parametrize(("deployed", "is_tried"), [(1, True), (2, True), (3, False)])
def test_a_rehearsal_counts_unless_the_node_runs_a_third_class(deployed, is_tried):
    rehearsed = {"runs": [], "stages": stages([run()])}
    code = replace(CODE, deploys=(Deploy(0, {"pay": deployed}),))
    trial = tried(rehearsed, code, fingerprints=EDITED, **rehearsed)
    assert trial.untried_commands == ([] if is_tried else ["pay"])


@pytest.mark.parametrize(
    ("before", "after", "verdict"),
    [
        (stages([run()]), stages([run("CRASHED")]), "unsafe"),
        (stages([run()]), stages([run("CRASHED")], [run()]), "safe"),
        (stages([run()]), stages([run("REJECTED")]), "safe"),
        (stages([run()]), stages([run("VIOLATED_CONSTRAINT")]), "in doubt"),
        (stages([run("CRASHED")]), stages([run("CRASHED")]), "safe"),
        (stages([run("CRASHED"), run()]), stages([run("CRASHED")]), "in doubt"),
        (stages(empty=[run()]), stages(empty=[run("CRASHED")]), "in doubt"),
        (stages(empty=[run()], has_whole_history=True), stages(empty=[run("CRASHED")]), "unsafe"),
        (None, stages([run("CRASHED")]), "safe"),
    ],
)
def test_a_command_that_only_fails_after_the_activation_is_a_problem(before, after, verdict):
    trial = tried(stages=before, activation=Activation(stages=after))
    assert verdict_of(trial) == verdict
    assert len(trial.problems + trial.doubts) <= 1


@pytest.mark.parametrize(("applied_below", "gets_past"), [(5, False), (6, True)])
def test_a_class_is_approved_for_a_stuck_call_only_if_it_has_run_it(applied_below, gets_past):
    trial = tried(
        page=Page(),
        stuck=STUCK,
        applied_below=applied_below,
        runs=[run("REJECTED")],
        fingerprints=EDITED,
    )
    assert verdict_of(trial) == ("safe" if gets_past else "in doubt")
    assert any("gets past" in note for note in trial.notes) == gets_past


def test_a_stuck_call_vouches_for_no_other_command():
    trial = tried(page=Page(), stuck=STUCK, runs=[run(slot=6)], fingerprints=EDITED)
    assert trial.untried_commands == ["pay"]


@pytest.mark.parametrize(("stuck", "advice"), [(None, "a new version"), (STUCK, "reject only")])
def test_the_advice_on_a_difference_depends_on_a_stuck_call(stuck, advice):
    (problem,) = tried(stuck=stuck, difference=Difference(3, 3, in_results=True)).problems
    assert advice in problem


@pytest.mark.parametrize(
    ("evidence", "note"),
    [
        ({"fingerprints": EDITED}, "code of pay was edited"),
        ({"old": {"fingerprints": EDITED}}, "code of pay was edited"),
        ({"activation": Activation(migration_seconds=0.0)}, "block all nodes"),
        ({"activation": Activation(warnings=["a warning"])}, "a warning"),
        ({"interface": (*INTERFACE, part("COMMAND", "pay.plan", "CHOICE"))}, "not know pay.plan"),
    ],
)
def test_an_approval_has_a_note_on(evidence, note):
    (text,) = tried(**evidence).notes
    assert note in text


def test_the_latest_calls_are_rehearsed_in_order_and_also_the_latest_of_each_command():
    old = [Till.pad.call(size).payload for size in range(CALLS_PER_COMMAND + 1)]
    recent = [Till.pay.call(-cents).payload for cents in range(RECENT_CALLS + 1)]
    assert select_calls(old + recent, omitted=()) == old[1:] + recent[1:]


def test_calls_of_removed_commands_and_of_shared_objects_are_not_rehearsed():
    calls = [Till.pad.call(1).payload, OBJECTS_MARK + PAY.payload, PAY.payload]
    assert select_calls(calls, omitted=["pad"]) == [PAY.payload]


class Unique(Book):
    migrations = ("create table payments(cents unique); create table padding(data)",)

    @command
    def ignore(self, data: bytes) -> None:
        raise CommandError("no") from KeyError(data)


def test_a_rehearsal_tells_rejections_and_violated_constraints_from_bugs():
    replica = Replica(Unique)
    stored.prepare(replica.machine)
    calls = [Till.ignore.call(b""), PAY, PAY, Till.pad.call(1 << 62)]
    payloads = [call.payload for call in calls]
    rehearsal = rehearse(replica, payloads, (), lambda call, run: run(call.command), samples=1)
    endings = [run.ending.name for run in rehearsal.runs]
    assert endings == ["REJECTED", "SUCCEEDED", "VIOLATED_CONSTRAINT", "CRASHED"]
    assert [name for name, _ in rehearsal.states] == ["pay", ""]


def test_a_full_selection_may_lack_calls():
    assert has_every_call([b""] * (RECENT_CALLS - 1))
    assert not has_every_call([b""] * RECENT_CALLS)
