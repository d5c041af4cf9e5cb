"""Threads may use anything for the first time at the same moment. `PAXOS_SEEDS` sets the size."""

import os
import runpy
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import make_dataclass
from pathlib import Path

import pytest

from blocking import first_use
from paxos import blocking
from paxos._forks import decoder_lock
from paxos.codec import _decoders as decoders
from runtime.loopback import free_addresses

CHECKS = runpy.run_path(str(Path(__file__).parents[2] / "tools" / "check_source.py"))


@pytest.mark.long
@pytest.mark.parametrize("seed", range(int(os.environ.get("PAXOS_SEEDS", "3"))))
def test_threads_of_a_new_process_can_start_together(seed, tmp_path):
    with free_addresses(first_use.THREADS + 1) as addresses:
        for number, address in enumerate(addresses):  # one node for each thread, and a shared one
            file = tmp_path / f"{number}.toml"
            file.write_text(f'cluster = "shop"\nmode = "log"\nnodes.A.address = "{address}"\n')
        program = [sys.executable, "-X", "faulthandler", first_use.__file__, file, str(seed)]
        with blocking.join(file, "A"):
            ran = subprocess.run(
                program, cwd=tmp_path, capture_output=True, text=True, timeout=500, check=False
            )
    assert ran.returncode == 0, ran.stderr


def int_if_other_threads_are_excluded():
    def try_to_enter():
        if has_entered := decoder_lock.acquire(blocking=False):
            decoder_lock.release()
        return has_entered

    with ThreadPoolExecutor(1) as pool:
        assert not pool.submit(try_to_enter).result()
    return int


@pytest.mark.parametrize(
    "analyze",
    [
        decoders.msgpack_decoder,
        decoders.json_decoder,
        decoders.type_info,
        lambda cls: decoders.convert({"cents": 1}, cls),
        lambda cls: decoders.decode_toml("cents = 1", cls),
    ],
)
def test_only_one_thread_analyzes_a_type(analyze):
    item = make_dataclass("Item", [("cents", "int_if_other_threads_are_excluded()")])
    item.__module__ = __name__
    assert analyze(item)


@pytest.mark.parametrize(
    ("source", "is_reported"),
    [
        ("import msgspec; msgspec.msgpack.Decoder[T](Cart)", True),
        ("import msgspec as m; m.convert(data, Cart)", True),
        ("from msgspec.json import Decoder as D; map(D, types)", True),
        ("from msgspec import inspect; inspect.type_info(Cart)", True),
        ("from msgspec import toml; toml.decode(data, type=list[Cart])", True),
        ("from msgspec.json import decode; partial(decode, type=Cart)", True),
        ("from msgspec.json import decode; decode(data, type=list[int])", False),
        ("from msgspec.json import Decoder; carts: Decoder[Cart] = json_decoder(Cart)", False),
    ],
)
def test_the_source_check_reports_code_that_bypasses_the_guard(source, is_reported):
    assert any(CHECKS["unguarded_decoders"](source)) == is_reported
