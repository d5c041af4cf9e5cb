"""Compares all descriptors before and after forks. `test_descriptors.py` runs this program.

python descriptors.py WAY plain|default-timeout|gevent PORT
"""

import sys

if "gevent" in sys.argv:
    from gevent import monkey

    monkey.patch_all()

import _socket
import asyncio
import fcntl
import gc
import os
import posix
import socket
import traceback
from contextlib import suppress
from pathlib import Path

from paxos import blocking, objects
from paxos.testing import LocalCluster

WAY, SETTING, PORT = sys.argv[1:]
HIGHEST = 128


def descriptors():
    """Return the target and the flags of each open descriptor."""
    found = {}
    for number in range(HIGHEST):
        with suppress(OSError):
            flags = fcntl.fcntl(number, fcntl.F_GETFL), fcntl.fcntl(number, fcntl.F_GETFD)
            found[number] = str(Path(f"/proc/self/fd/{number}").readlink()), *flags
    return found


def bound(kind, host):
    sock = _socket.socket(socket.AF_INET, kind)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.bind((host, int(PORT)))
    return sock


def open_own():
    """Open descriptors of each kind, including sockets with the node's port number."""
    sockets = [*_socket.socketpair(), bound(socket.SOCK_DGRAM, "127.0.0.1")]
    sockets.append(bound(socket.SOCK_STREAM, "127.0.0.2"))
    if WAY == "closed-join":
        sockets.append(bound(socket.SOCK_STREAM, "127.0.0.1"))
    numbers = [sock.detach() for sock in sockets]
    numbers += [*os.pipe(), os.open("cluster.toml", os.O_RDONLY), os.open(".", os.O_RDONLY)]
    copies = [os.dup(number) for number in numbers]
    for number in numbers:
        os.set_blocking(number, True)
    for number in copies:
        os.set_inheritable(number, True)
    return [0, 1, 2, *numbers, *copies]


def in_child(function):
    if not (child := posix.fork()):
        try:
            function()
        except BaseException:  # noqa: BLE001 - the child must not return
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    assert posix.waitpid(child, 0)[1] == 0


def check_fork(own, then=lambda: None):
    """Fork, and check that these descriptors are unchanged in both processes."""
    before = descriptors()

    def check():
        gc.collect()
        after = descriptors()
        changed = {it: (before[it], after.get(it)) for it in own if before[it] != after.get(it)}
        assert not changed, changed

    in_child(lambda: (check(), then()))
    check()


def check_nothing_is_kept(own):
    if SETTING == "gevent":  # its hubs have descriptors too
        return
    kept = {it: found for it, found in descriptors().items() if it not in {*own, *AT_START}}
    assert {found[0] for found in kept.values()} <= {os.devnull}, kept


def detach(use):
    """Close everything as a daemon does, reuse the numbers, and fork a worker."""
    os.closerange(3, HIGHEST)
    files = [os.open("cluster.toml", os.O_RDONLY) for _ in range(HIGHEST // 2)]
    check_fork(files)
    if SETTING != "gevent":  # its hub has lost its descriptors
        use()
        check_fork(files, lambda: check_nothing_is_kept(files))


def check_all(use=lambda: None):
    own = open_own()
    check_fork(own, lambda: check_nothing_is_kept(own))
    check_fork(own, lambda: check_fork(own))
    check_fork(own, lambda: (use(), check_fork(own, lambda: check_nothing_is_kept(own))))
    check_fork(own, lambda: detach(use))
    os.write(1, b"checked\n")


async def check_in_asyncio(opening):
    AT_START.update(descriptors())  # the loop is the program's
    async with opening as cluster:
        await cluster.counter("hits").add()
        check_all()


def check_with_threads(opened):
    with opened as cluster:
        hits = cluster.counter("hits")
        hits.add()
        with blocking.connect() as visitor:  # so that a node has an accepted connection
            visitor.counter("hits").add()
            check_all(hits.add)


if SETTING == "default-timeout":
    socket.setdefaulttimeout(30)
AT_START = descriptors()
match WAY:
    case "connect":
        check_with_threads(blocking.connect())
    case "join":
        check_with_threads(blocking.join("cluster.toml", "A"))
    case "async-connect":
        asyncio.run(check_in_asyncio(objects.connect()))
    case "async-join":
        asyncio.run(check_in_asyncio(objects.join("cluster.toml", "A")))
    case "closed-join":
        with blocking.join("cluster.toml", "A") as closed:
            closed.counter("hits").add()
        check_all()
    case "local-cluster":
        with LocalCluster(seed=1) as local:
            local.counter("hits").add()
            check_all()
