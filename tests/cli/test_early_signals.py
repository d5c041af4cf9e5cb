"""`paxos node` handles signals while it is still importing the runtime."""

import subprocess
import sys

import pytest

PROGRAM = """
import signal, sys
from paxos.cli import main

def on_event(event, arguments):
    if event == "import" and arguments[0].startswith("paxos.runtime"):
        signal.raise_signal(signal.Signals[sys.argv[1]])

sys.addaudithook(on_event)
sys.exit(main(["node", "--node", "A"]))
"""


@pytest.mark.long
@pytest.mark.parametrize(("name", "exit_code"), [("SIGTERM", 0), ("SIGINT", 3)])
def test_a_signal_during_the_imports_ends_the_node_cleanly(tmp_path, name, exit_code):
    assert subprocess.call([sys.executable, "-c", PROGRAM, name], cwd=tmp_path) == exit_code
