"""The event loop for a node: which unhandled errors reach its log."""

import asyncio
import gc
import socket
import ssl

import pytest

from paxos.runtime import new_event_loop


async def cancel_tls_connect(iterations: int) -> None:
    """Connect to a peer that has hung up, and cancel after this many iterations of the loop."""
    loop = asyncio.get_running_loop()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = socket.create_connection(listener.getsockname())
        peer, _ = listener.accept()
    peer.close()
    connecting = asyncio.create_task(
        loop.create_connection(asyncio.Protocol, sock=client, ssl=tls, server_hostname="node")
    )
    for _ in range(iterations):
        await asyncio.sleep(0)
    connecting.cancel()
    await asyncio.gather(connecting, return_exceptions=True)


@pytest.mark.long
def test_a_canceled_tls_connect_logs_nothing(caplog: pytest.LogCaptureFixture) -> None:
    gc.collect()
    caplog.clear()  # of what earlier tests have left behind
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        for iterations in range(1, 6):
            runner.run(cancel_tls_connect(iterations))
        gc.collect()
    assert caplog.messages == []


def test_a_forgotten_task_that_fails_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    async def fail() -> None:
        raise ConnectionResetError

    loop = new_event_loop()
    loop.run_until_complete(asyncio.wait([loop.create_task(fail())]))
    loop.close()
    assert "Task exception was never retrieved" in caplog.text
