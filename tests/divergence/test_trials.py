"""`paxos try-deploy` is right, or says that it does not know."""

import asyncio
import shutil
import sys
import tempfile
from contextlib import closing
from functools import cache
from importlib.util import module_from_spec, spec_from_file_location
from inspect import unwrap

import pytest

from divergence.trial_edits import SAFE, SOURCES, UNSAFE, Edit
from paxos import FaultError
from paxos.cli import _release, main
from paxos.objects import with_objects
from paxos.objects._node.combined import EmptyMachine
from paxos.runtime import create_backup, serve_log
from paxos.runtime._backup import create
from paxos.runtime._data_dir.running import RunningFile
from paxos.runtime._try_deploy import rehearsal
from paxos.runtime._try_deploy.trial import try_deploy
from paxos.state_machine import MachineError, StateMachine
from paxos.state_machine._replica.tracing import RunningCall
from paxos.store import create_log_store
from runtime.event_loop import with_threads
from runtime.log_loopback import log_loopback
from sqlite.shop import open_shop
from support.command_line import told

SECONDS_AFTER_BACKUP = {"no snapshot": None, "right after a backup": 0, "later": 10}
"""A few seconds after a backup, a database gets a partial snapshot."""

SITUATIONS = [(kind, when) for kind in SOURCES for when in SECONDS_AFTER_BACKUP]
SITUATIONS.remove(("memory", "later"))


QUICK = {
    ("constant", "memory", "right after a backup"),
    ("command that rejects a repeat", "memory", "right after a backup"),
    ("command of a timer", "memory", "right after a backup"),
    ("renamed command", "memory", "right after a backup"),
    ("removed attribute", "memory", "right after a backup"),
    ("bug in the new version", "memory", "right after a backup"),
    ("versioned command", "memory", "right after a backup"),
    ("failing migration", "sqlite", "later"),
    ("unique index", "sqlite", "later"),
}


def case(*choices):
    return pytest.param(*choices, marks=() if choices in QUICK else pytest.mark.long)


def cases(edits, count):
    """Try all edits right after a backup. Try the first ones in the other situations, too."""
    return [
        case(name, kind, when)
        for position, (name, edit) in enumerate(edits.items())
        for kind, when in SITUATIONS
        if edit.only in {"", kind}
        if when == "right after a backup" or position < count or edit.only
    ]


@with_threads
async def use_node(root, module, when, successor=None):
    billing = module.Billing
    async with open_shop(root, "A", billing) as shop:
        for user in ("alice", "bob"):
            await shop.nodes["A"].call(billing.enroll.call(user, module.Plan.BASIC))
        await shop.nodes["A"].call(billing.renew.call("alice", 3))
        await shop.nodes["A"].call(billing.move.call("alice", "bob"))
        if SECONDS_AFTER_BACKUP[when] is not None:
            await create_backup(shop.cluster, root / "backup")
            await asyncio.sleep(SECONDS_AFTER_BACKUP[when])
        if successor is not None:
            await shop.stop("A")
            await shop.start("A", successor.Billing)


@pytest.fixture(scope="module")
def load(tmp_path_factory):
    @cache
    def load(source):
        path = tmp_path_factory.mktemp("release") / "app.py"
        path.write_text(source)
        spec = spec_from_file_location(path.parent.name, path)
        module = module_from_spec(spec)
        patch.setitem(sys.modules, spec.name, module)
        spec.loader.exec_module(module)
        return module

    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(unwrap(create_log_store).__kwdefaults__, "segment_bytes", 1 << 16)
        yield load


@pytest.fixture(scope="module")
def data_dir(tmp_path_factory, load):
    @cache
    def data_dir(kind, when):
        root = tmp_path_factory.mktemp("node")
        use_node(root, load(SOURCES[kind]), when)
        return root / "A"

    return data_dir


@pytest.fixture
def verdict(load):
    def verdict(path, *sources):
        """Return the exit code and its reasons."""
        try:
            trial = try_deploy(path, *(with_objects(load(source).Billing) for source in sources))
        except FaultError as error:
            return 1, [str(error)]
        if trial.problems:
            return 1, trial.problems
        return 3 if trial.doubts else 0, trial.doubts

    return verdict


@pytest.mark.parametrize(("name", "kind", "when"), cases(UNSAFE, 11))
def test_an_unsafe_edit_is_refused_or_else_needs_the_old_class(verdict, data_dir, name, kind, when):
    new = UNSAFE[name].applied_to(kind)
    code, reasons = verdict(data_dir(kind, when), new, SOURCES[kind])
    assert code == 1, reasons
    code, reasons = verdict(data_dir(kind, when), new)
    assert code == 1 or "--old" in "".join(reasons)


@pytest.mark.parametrize(("name", "kind", "when"), cases(SAFE, 14))
def test_a_safe_edit_is_approved_or_else_needs_the_old_class(verdict, data_dir, name, kind, when):
    new = SAFE[name].applied_to(kind)
    assert verdict(data_dir(kind, when), new, SOURCES[kind]) == (0, [])
    code, reasons = verdict(data_dir(kind, when), new)
    assert code == 0 or (code == 3 and "--old" in reasons[0] and name != "nothing"), reasons


@pytest.mark.long
@pytest.mark.parametrize("kind", SOURCES)
@pytest.mark.parametrize("what", ["command", "parameter", "branch", "outbox"])
def test_a_version_that_was_never_active_can_be_rolled_back(tmp_path, verdict, load, kind, what):
    deployed = SAFE[f"versioned {what}"].applied_to(kind)
    use_node(tmp_path, load(SOURCES[kind]), "no snapshot", load(deployed))
    assert verdict(tmp_path / "A", SOURCES[kind], deployed) == (0, [])
    assert verdict(tmp_path / "A", SOURCES[kind]) == (0, [])


@pytest.mark.parametrize(
    ("old", "new", "doubt"),
    [
        ("return 1", "return 2", "unused may have changed"),
        ("@command\n    def move", "def move", "move was removed"),
        ("limit: int = 5", "limit: int = 6", "limit has a new initial value"),
        ("spare: list[int]", "spare: list[str]", "spare could not be compared"),
    ],
)
def test_what_cannot_be_known_is_named(verdict, data_dir, old, new, doubt):
    path = data_dir("memory", "right after a backup")
    code, (reason,) = verdict(path, Edit({old: new}).applied_to("memory"), SOURCES["memory"])
    assert code == 3
    assert doubt in reason


@pytest.mark.long
def test_an_approval_names_the_edits_that_other_calls_could_reveal(data_dir, load):
    new = Edit({"PRICE * months": "PRICE * min(months, 10)"}).applied_to("memory")
    classes = [with_objects(load(source).Billing) for source in (new, SOURCES["memory"])]
    (note,) = try_deploy(data_dir("memory", "no snapshot"), *classes).notes
    assert "code of renew was edited, and only logged calls" in note


def test_an_old_class_that_is_not_the_deployed_one_proves_nothing(verdict, data_dir):
    new = UNSAFE["constant"].applied_to("memory")
    assert verdict(data_dir("memory", "no snapshot"), new, new)[0] == 1
    assert verdict(data_dir("memory", "right after a backup"), new, new)[0] == 3


@pytest.mark.long
@pytest.mark.parametrize("kind", SOURCES)
@with_threads
async def test_a_class_can_be_added_to_shared_objects(tmp_path, verdict, kind):
    async with open_shop(tmp_path, "A", EmptyMachine) as shop:
        await shop.nodes["A"].counter("visits").add(1)
    assert verdict(tmp_path / "A", SOURCES[kind]) == (0, [])


def test_a_call_that_a_busy_node_finishes_is_not_stuck(tmp_path, verdict, data_dir, monkeypatch):
    path = shutil.copytree(data_dir("memory", "no snapshot"), tmp_path / "A")
    source = SOURCES["memory"]
    copy = create._copy

    def copy_during_a_call(*directories):
        with closing(RunningFile(path)) as running:
            running.trace(RunningCall(1000, 0, False, b"call"), lambda _: copy(*directories))

    monkeypatch.setattr(create, "_copy", copy_during_a_call)
    assert verdict(path, source, source) == (0, [])


def test_a_crash_for_lack_of_earlier_calls_is_only_a_doubt(verdict, data_dir, monkeypatch):
    monkeypatch.setattr(rehearsal, "RECENT_CALLS", 1)
    monkeypatch.setattr(rehearsal, "CALLS_PER_COMMAND", 1)  # so alice does not enroll
    price = "(self.accounts['alice'].cents if self.active_version >= 2 else 100) *"
    new = Edit({"100 *": price}, migration="").applied_to("memory")
    code, (reason,) = verdict(data_dir("memory", "no snapshot"), new, SOURCES["memory"])
    assert code == 3
    assert "enroll fails once version 2 is active" in reason


class Total(StateMachine):
    machine_name = "Total"
    data = b""

    def apply(self, command):
        self.data += command
        return b""

    def snapshot(self):
        return [self.data]

    def restore(self, chunks):
        self.data = b"".join(chunks)


class Doubled(Total):
    def apply(self, command):
        return super().apply(2 * command)


class Fatal(Total):
    def apply(self, command):
        raise MachineError("out of memory")


@with_threads
async def test_an_untyped_class_is_compared_as_one_command(tmp_path):
    with log_loopback(tmp_path, "A") as log:
        async with serve_log(log.cluster, tmp_path / "A", Total), log.client() as client:
            await client.submit(b"1", timeout=10)
            assert "gets past" in try_deploy(tmp_path / "A", Total, Fatal).notes[0]
            await create_backup(log.cluster, tmp_path / "backup")
    assert not try_deploy(tmp_path / "A", Total).doubts
    assert try_deploy(tmp_path / "A", Doubled).untried_commands == ["apply"]
    assert try_deploy(tmp_path / "A", Doubled, Total).problems


def run_command(path, new, old=None):
    options = [] if old is None else ["--old", f"{old}:Billing"]
    return main(["try-deploy", str(path), "--json", "--with", f"{new}:Billing", *options])


@pytest.mark.long
def test_each_release_imports_its_own_modules(tmp_path, data_dir, capsys):
    source = Edit({"PRICE = 900": "from prices import PRICE"}).applied_to("memory")
    for release, price in {"old": 900, "new": 1200}.items():
        (tmp_path / release).mkdir()
        (tmp_path / release / "app.py").write_text(source)
        (tmp_path / release / "prices.py").write_text(f"PRICE = {price}")
    path = data_dir("memory", "right after a backup")
    assert run_command(path, tmp_path / "new/app.py", tmp_path / "old/app.py") == 1
    assert "accounts differ when both classes repeat a call of renew" in told(capsys)["error"]


@pytest.mark.long
def test_only_the_data_directory_must_be_writable(tmp_path, data_dir, load, monkeypatch):
    path = shutil.copytree(data_dir("sqlite", "later"), tmp_path / "A")
    before = sorted(path.iterdir())
    app = load(SOURCES["sqlite"]).__file__
    backup = ["backup", str(tmp_path / "file"), "--data-dir", str(path), "--with", f"{app}:Billing"]
    with monkeypatch.context() as patch:
        patch.delenv("TMPDIR", raising=False)
        patch.setattr(tempfile, "tempdir", None)
        patch.setattr(tempfile, "_candidate_tempdir_list", list)
        assert run_command(path, app) == 0
        assert main(backup) == 0
    assert sorted(path.iterdir()) == before


@pytest.mark.long
def test_the_duration_of_a_migration_is_reported(data_dir, load, capsys):
    new = load(SAFE["unique index"].applied_to("sqlite"))
    assert run_command(data_dir("sqlite", "later"), new.__file__) == 0
    result = told(capsys)
    assert result["migration_seconds"] > 0
    assert "will block all nodes for" in result["notes"][0]


@pytest.mark.long
@pytest.mark.parametrize(
    ("line", "code"), [("while True: pass", 3), ("__import__('os')._exit(0)", 1)]
)
def test_a_call_that_hangs_or_exits_is_named(data_dir, load, capsys, monkeypatch, line, code):
    monkeypatch.setattr(_release, "CALL_TIMEOUT", 0.1)
    new = load(Edit({"return months": line}).applied_to("memory"))
    assert run_command(data_dir("memory", "no snapshot"), new.__file__) == code
    assert "renew (slot" in told(capsys)["error"]
