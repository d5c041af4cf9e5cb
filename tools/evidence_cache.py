"""Saves the results of a chapter of evidence, with a hash of each file that its commands load."""

import hashlib
import os
import platform
import subprocess
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeAlias
from unittest.mock import patch

import msgspec

Result: TypeAlias = dict[str, Any]
"""The JSON result of one command. Its field `ok` says whether the claim holds."""

TRACER = Path(__file__).resolve().parent / "trace_files"


class Record(msgspec.Struct):
    """The results so far of one chapter."""

    host: str
    hashes: dict[str, str]
    """The files of the repository that the commands have loaded."""

    results: dict[str, Result]
    commit: str
    """The commit that the latest command ran on."""


class Cache:
    """The records of one repository. A record is valid until one of its files changes."""

    def __init__(self, root: Path) -> None:
        """Keep the records in `.evidence`, below the root of the repository."""
        self._root = root
        self._directory = root / ".evidence"

    def current_commit(self) -> str:
        """Return the current commit. Exit if the code differs from it."""
        changes = self._git("status", "--porcelain", "--", "src", "tests")
        if changes:
            raise SystemExit(
                f"results are recorded for a commit, so commit these first:\n{changes}"
            )
        return self._git("rev-parse", "HEAD").strip()

    def measure(self, name: str, commands: Sequence[str], run: Callable[[str], Result]) -> None:
        """Run the commands that have no final result yet.

        `run` must do its work in Python subprocesses, because only their files are traced.
        """
        host = f"{os.cpu_count()} cores, {platform.system()}, Python {platform.python_version()}"
        commit = self.current_commit()
        record = self._load(name)
        if record is None or record.host != host:
            record = Record(host, {}, {}, commit)
        hashes = self._hashes()
        for number, command in enumerate(commands, 1):
            if command in record.results and _is_final(record.results[command]):
                continue
            print(f"{name} {number}/{len(commands)}: {command}", flush=True)
            result, loaded = _run_traced(run, command, self._root / "src")
            if not result["ok"]:
                print(f"FAILED: {command}", flush=True)
            record.results[command] = result
            record.commit = commit
            record.hashes |= {file: hashes[file] for file in hashes if self._root / file in loaded}
            if not self._is_current(record.hashes):
                raise SystemExit(f"the code has changed during `{command}`: run {name} again")
            self._save(name, record)

    def complete_record(self, name: str, commands: Sequence[str]) -> Record | None:
        """Return the results of exactly these commands, if all are valid."""
        record = self._load(name)
        if record is None or not all(command in record.results for command in commands):
            return None
        record.results = {command: record.results[command] for command in commands}
        return record

    def _git(self, *arguments: str) -> str:
        command = ["git", *arguments]
        return subprocess.check_output(command, cwd=self._root, text=True)  # noqa: S603 - no input

    def _hashes(self) -> dict[str, str]:
        files = self._git("ls-files", "--cached", "--others", "--exclude-standard").splitlines()
        return {file: _hash_of(self._root / file) for file in files}

    def _is_current(self, hashes: Mapping[str, str]) -> bool:
        return all(_hash_of(self._root / file) == digest for file, digest in hashes.items())

    def _load(self, name: str) -> Record | None:
        path = self._directory / f"{name}.json"
        try:
            record = msgspec.json.decode(path.read_bytes(), type=Record)
        except FileNotFoundError, msgspec.ValidationError:  # or of an older format
            return None
        return record if self._is_current(record.hashes) else None

    def _save(self, name: str, record: Record) -> None:
        self._directory.mkdir(exist_ok=True)
        unfinished = self._directory / f"{name}.tmp"
        unfinished.write_bytes(msgspec.json.format(msgspec.json.encode(record)))
        unfinished.replace(unfinished.with_suffix(".json"))


def _is_final(result: Result) -> bool:
    """A timeout deserves another try, but a luckier run must not hide a counterexample."""
    return bool(result["ok"] or result.get("failures") or result.get("violated"))


def _hash_of(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest() if path.is_file() else "missing"


def _run_traced(
    run: Callable[[str], Result], command: str, source: Path
) -> tuple[Result, set[Path]]:
    """Return a command's result, and the files that its processes have opened."""
    with tempfile.NamedTemporaryFile() as log:
        # The environment may have another checkout installed.
        search_path = f"{TRACER}{os.pathsep}{source}"
        # An empty prefix keeps each bytecode file next to its source.
        variables = {"PYTHONPATH": search_path, "TRACE_FILES": log.name, "PYTHONPYCACHEPREFIX": ""}
        with patch.dict(os.environ, variables):
            result = run(command)
        lines = os.fsdecode(log.read()).splitlines()
    if not lines:
        raise SystemExit(f"`{command}` was not traced: run it in a Python subprocess")
    return result, {_source_of(Path(line).resolve()) for line in lines}


def _source_of(path: Path) -> Path:
    """Return the source of a bytecode file, and any other file unchanged."""
    if path.parent.name != "__pycache__":
        return path
    module, _, _ = path.name.partition(".")
    return path.parent.parent / f"{module}.py"
