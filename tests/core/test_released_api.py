"""Everything that a release exported still exists, with its methods, attributes and parameters."""

import ast
from importlib import import_module

import pytest

from core.released_api import members_of, read_list
from paxos.log import Lease
from releases import LATEST, source_of

RELEASED = read_list()

GONE_MODULES = {"paxos.demo", "paxos.histories.refusals"}
"""Parts of the command line in 0.1.0, which were rewritten before 0.2.0."""

GONE_MEMBERS = {
    # These fields of a state can still be read, but are no longer arguments of its constructor.
    "Heartbeats": ".challenge_at .heard_round .leader .leader_since .leader_until",
    "LogNode": ".silent_from .succession",
    # How the runtime drove its own servers, before 0.3.0.
    "LogServer": """
        disk_done disk_reported fail feed feed_soon hand_over is_closed late_failure peers start
        stop stop_listening
    """,
    "NodeServer": "late_failure start stop stop_listening",
    # The helpers of a suite's own tests, before 0.3.0.
    "WriteAheadLogSuite": "fault_of log_with look_at_log require_batches",
}
"""The exceptions, each with its reason. A method's parameters go with it."""

MODULES = sorted({name.rpartition(".")[0] for name in RELEASED} - GONE_MODULES)


def is_excused(export: str, member: str) -> bool:
    if export.endswith("Suite") and member.startswith("test_"):  # only pytest calls these
        return True
    gone = GONE_MEMBERS.get(export, "").split()
    method, _, _ = member.partition(".")
    return member in gone or method in gone


@pytest.mark.long
@pytest.mark.parametrize("module_name", MODULES)
def test_no_released_member_is_missing(module_name: str) -> None:
    module = import_module(module_name)
    missing: list[str] = []
    for full_name, released in RELEASED.items():
        parent, _, name = full_name.rpartition(".")
        if parent == module_name:
            lost = released - members_of(getattr(module, name), foreign=True)
            missing += [f"{name}: {member}" for member in lost if not is_excused(name, member)]
    assert sorted(missing) == []


def names_defined_in(source: str) -> set[str]:
    names = set[str]()
    for statement in ast.parse(source).body:
        match statement:
            case ast.ClassDef(name) | ast.FunctionDef(name) | ast.AsyncFunctionDef(name):
                names.add(name)
            case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
                names.add(name)
            case _:
                pass
    return {name for name in names if not name.startswith("_")}


@pytest.mark.long
@pytest.mark.no_cover
def test_each_name_without_an_underscore_in_the_latest_release_can_be_imported() -> None:
    source = source_of(LATEST)
    missing: list[str] = []
    for file in source.glob("paxos/**/*.py"):
        path = ".".join(file.relative_to(source).with_suffix("").parts).removesuffix(".__init__")
        if "._" not in path:
            module = import_module(path)
            names = names_defined_in(file.read_text())
            missing += [f"{path}.{name}" for name in names if not hasattr(module, name)]
    assert sorted(missing) == [], "add them to _legacy/exports.py"


def test_members_include_methods_attributes_parameters_and_old_names() -> None:
    expected = {".duration", "drift", "check_within", "check_within.timing", "demand_within"}
    assert expected <= members_of(Lease)
