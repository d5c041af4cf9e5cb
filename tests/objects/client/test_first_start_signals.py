"""Ctrl-C and SIGTERM end a program that waits for its peers, whoever handles them."""

import signal
import subprocess
import sys

import pytest

from runtime.loopback import free_addresses

PROGRAM = """
import asyncio, logging, signal, sys, threading
from paxos import blocking, objects

logging.basicConfig(stream=sys.stdout)
signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job inherits SIG_IGN

def set_flag():
    for number in signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda *_: print("handled"))

def set_flag_in_loop():
    for number in signal.SIGINT, signal.SIGTERM:
        asyncio.get_running_loop().add_signal_handler(number, print, "handled")

def in_thread(install, **options):
    install()
    blocking.join("cluster.toml", "A", **options).counter("hits").get()

def behind_another_thread(install):
    install()
    hits = blocking.join("cluster.toml", "A", shared=True).counter("hits")
    threading.Thread(target=hits.get, daemon=True).start()
    hits.get()

def in_asyncio(install, **options):
    async def main():
        install()
        async with objects.join("cluster.toml", "A", **options) as cluster:
            await cluster.counter("hits").get()
    asyncio.run(main())

"""

UNHANDLED = [
    "in_thread(int)",
    "in_thread(int, shared=True)",
    "in_asyncio(int)",
    "in_asyncio(int, shared=True)",
]
HANDLED = [
    "in_thread(set_flag)",
    "in_thread(set_flag, shared=True)",
    "behind_another_thread(set_flag)",
    "in_asyncio(set_flag)",
    "in_asyncio(set_flag, shared=True)",
    "in_asyncio(set_flag_in_loop)",
    "in_asyncio(set_flag_in_loop, shared=True)",
]


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM], ids=lambda each: each.name)
@pytest.mark.parametrize("call", UNHANDLED + HANDLED)
def test_a_signal_ends_the_wait_for_the_other_members(tmp_path, call, number):
    with free_addresses(2) as (own, other):
        nodes = f'nodes.A.address = "{own}"\nnodes.B.address = "{other}"\n'
        (tmp_path / "cluster.toml").write_text(f'cluster = "shop"\nmode = "log"\n{nodes}')
        command = [sys.executable, "-uc", PROGRAM + call]
        with subprocess.Popen(
            command, cwd=tmp_path, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        ) as process:
            try:
                assert any("start the other nodes" in line for line in process.stdout)
                process.send_signal(number)
                output = process.stdout.read()
                code = process.wait()
            finally:
                process.kill()
    if call in HANDLED:
        assert "handled" in output
        assert f"UnreachableError: {number.name} has ended the wait" in output
    else:
        assert code == -number
