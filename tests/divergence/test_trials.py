"""`paxos try-deploy` is right, or says that it does not know."""

import asyncio
import shutil
import sys
import tempfile
from functools import cache
from importlib.util import module_from_spec, spec_from_file_location
from inspect import unwrap

import pytest

from divergence.banks import deployment
from divergence.tills import PAY, SkimmingTill, Till
from divergence.trial_edits import MIGRATIONS, SAFE, SOURCES, UNSAFE, Edit
from paxos import FaultError
from paxos.cli import main
from paxos.objects import with_objects
from paxos.objects._node.empty_machine import EmptyMachine
from paxos.runtime import create_backup
from paxos.runtime._try_deploy.trial import try_deploy
from paxos.state_machine import StateMachine
from paxos.store import create_log_store
from runtime.event_loop import in_event_loop, with_threads
from sqlite.shop import open_shop
from support.command_line import told

SECONDS_AFTER_BACKUP = {"no snapshot": None, "later": 10}
"""A few seconds after a backup, a database gets a partial snapshot."""


@with_threads
async def use_node(root, module, when):
    billing = module.Billing
    async with open_shop(root, "A", billing) as shop:
        for user in ("alice", "bob"):
            await shop.nodes["A"].call(billing.enroll.call(user, module.Plan.BASIC))
        await shop.nodes["A"].call(billing.renew.call("alice", 3))
        await shop.nodes["A"].call(billing.move.call("alice", "bob"))
        if SECONDS_AFTER_BACKUP[when] is not None:
            await create_backup(shop.cluster, root / "backup")
            await asyncio.sleep(SECONDS_AFTER_BACKUP[when])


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
    def verdict(path, source):
        """Return the exit code and its reasons."""
        try:
            trial = try_deploy(path, with_objects(load(source).Billing))
        except FaultError as error:
            return 1, [str(error)]
        if trial.problems:
            return 1, trial.problems
        return 3 if trial.doubts else 0, trial.doubts

    return verdict


@pytest.mark.parametrize("name", UNSAFE)
def test_an_edit_that_changes_the_replay_is_refused(verdict, data_dir, name):
    code, reasons = verdict(data_dir("memory", "no snapshot"), UNSAFE[name].applied_to("memory"))
    assert code == 1, reasons


@pytest.mark.parametrize("kind", SOURCES)
@pytest.mark.parametrize("name", SAFE)
def test_a_safe_edit_is_approved(verdict, data_dir, name, kind):
    assert verdict(data_dir(kind, "no snapshot"), SAFE[name].applied_to(kind)) == (0, [])


@pytest.mark.parametrize(("name", "code"), [("unique index", 0), ("failing", 1), ("edited", 1)])
@pytest.mark.parametrize("when", SECONDS_AFTER_BACKUP)
def test_migrations_are_tried_on_the_rows(verdict, data_dir, name, code, when):
    assert verdict(data_dir("sqlite", when), MIGRATIONS[name].applied_to("sqlite"))[0] == code


def test_a_directory_without_checksums_is_inconclusive(tmp_path, verdict, data_dir):
    path = shutil.copytree(data_dir("memory", "no snapshot"), tmp_path / "A")
    (path / "results").unlink()
    code, (reason,) = verdict(path, SOURCES["memory"])
    assert code == 3
    assert "no checksums" in reason


@in_event_loop
async def test_a_call_that_no_sample_covers_is_inconclusive(tmp_path):
    async with deployment(tmp_path, "A") as nodes:
        await nodes.start("A", Till)
        await nodes.call(PAY, PAY)
        await asyncio.sleep(0.3)  # of virtual time, in which only the results are recorded
        await nodes.kill_all()
    (doubt,) = try_deploy(tmp_path / "A", SkimmingTill).doubts
    assert "only results were compared" in doubt


def test_what_a_class_prints_stays_out_of_the_json(tmp_path, data_dir, capsys):
    file = tmp_path / "printing.py"
    file.write_text(Edit({"return months": "print(1); return months"}).applied_to("memory"))
    assert run_command(data_dir("memory", "no snapshot"), file) == 0
    assert told(capsys)["difference"] is None


@pytest.mark.long
@pytest.mark.parametrize("kind", SOURCES)
@with_threads
async def test_a_class_can_be_added_to_shared_objects(tmp_path, verdict, kind):
    async with open_shop(tmp_path, "A", EmptyMachine) as shop:
        await shop.nodes["A"].counter("visits").add(1)
    assert verdict(tmp_path / "A", SOURCES[kind]) == (0, [])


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


def run_command(path, file):
    return main(["try-deploy", str(path), "--json", "--with", f"{file}:Billing"])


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
    new = load(MIGRATIONS["unique index"].applied_to("sqlite"))
    assert run_command(data_dir("sqlite", "later"), new.__file__) == 0
    result = told(capsys)
    assert result["migration_seconds"] > 0
    assert "The migration takes about" in result["notes"][-1]
