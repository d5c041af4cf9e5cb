"""What a file from `--with` defines can be sent to another process."""

import multiprocessing
import subprocess
import sys

import pytest

SOURCE = """
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from multiprocessing import get_context

from paxos.state_machine import TypedStateMachine, command
from prices import FACTOR

@dataclass
class Price:
    cents: int

def raised(price):
    return Price(price.cents * FACTOR)

class Shop(TypedStateMachine):
    @command
    def compute(self, start_method: str) -> Price:
        with ProcessPoolExecutor(1, get_context(start_method)) as pool:
            return pool.submit(raised, Price(3)).result()
"""

PROGRAM = """
import sys
from paxos.cli._cluster.machine_class import load_class

Shop = load_class("app/queue.py:Shop")
print(Shop.__module__, Shop().compute(sys.argv[1]))
"""


@pytest.mark.long
@pytest.mark.parametrize("start_method", multiprocessing.get_all_start_methods())
def test_a_process_pool_finds_the_file_even_with_the_name_of_another_module(tmp_path, start_method):
    (tmp_path / "app").mkdir()
    (tmp_path / "app/queue.py").write_text(SOURCE)
    (tmp_path / "app/prices.py").write_text("FACTOR = 2")
    command = [sys.executable, "-c", PROGRAM, start_method]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.stdout == "own_code.queue Price(cents=6)\n", done.stderr
