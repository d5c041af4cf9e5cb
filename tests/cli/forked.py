"""Runs `paxos` in a process of its own, without the cost of starting Python each time."""

from __future__ import annotations

import ctypes
import gc
import multiprocessing
import os
import sys
from multiprocessing.process import BaseProcess
from pathlib import Path
from pkgutil import walk_packages

from paxos import cli

PRELOADED = [module.name for module in walk_packages(cli.__path__, "paxos.cli.")]


def start(words: list[str], cwd: Path, stdin: Path | str = os.devnull) -> BaseProcess:
    """Start a command. Its output goes into the files `out` and `err` in `cwd`."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(PRELOADED)
    for name in ("out", "err"):
        (cwd / name).write_bytes(b"")
    process = context.Process(target=_run, args=(words, cwd, stdin))
    process.start()
    return process


def _run(words: list[str], cwd: Path, stdin: Path | str) -> None:
    gc.freeze()  # a collection would copy all pages of the parent
    os.chdir(cwd)
    os.dup2(os.open(stdin, os.O_RDONLY), 0)
    os.dup2(os.open("out", os.O_WRONLY), 1)
    os.dup2(os.open("err", os.O_WRONLY), 2)
    sys.stdin = os.fdopen(0, closefd=False)
    if (
        os.geteuid() == 0
    ):  # drop all capabilities, so that root cannot write to a read-only directory
        header = (ctypes.c_uint32 * 2)(0x20080522, 0)
        assert ctypes.CDLL(None).capset(header, (ctypes.c_uint32 * 6)()) == 0
    sys.exit(cli.main(words))
