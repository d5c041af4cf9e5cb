"""Three FastAPI instances share a dict and a lock through a WebSocket route of their own.

Write a `cluster.toml` whose nodes A, B and C have no addresses. Then, in three terminals:

    pip install fastapi uvicorn websockets
    export SECRET=...  # the same long random text for all
    export PEERS="A=ws://127.0.0.1:8001 B=ws://127.0.0.1:8002 C=ws://127.0.0.1:8003"
    NODE=A uvicorn one_port:app --port 8001  # and B, and C

    curl -X POST '127.0.0.1:8001/stock/tea?count=3'
    curl 127.0.0.1:8002/stock/tea

Whoever has the secret can act as any node. Between hosts, use wss://.

At shutdown, uvicorn closes incoming WebSockets before it finishes the requests in progress. So each
instance dials all others, and sends on any WebSocket that is still open. It stops its node before
it hangs up. A rolling restart thus fails no request that was accepted, and leaves no lock behind. A
restarted instance answers 503 until its node has started, so send it traffic only once `/readyz`
succeeds.
"""

import asyncio
import os
import signal
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from secrets import compare_digest
from typing import Any

from fastapi import FastAPI, HTTPException, Request, WebSocket
from fastapi.responses import JSONResponse
from websockets import WebSocketException
from websockets.asyncio.client import connect

from paxos.objects import FaultError, ObjectCluster, join
from paxos.runtime import MessageNetwork

NODE = os.environ["NODE"]


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[None]:
    """Start the node in the background. It needs the port, which opens only after this yields."""
    app.state.cluster = None
    async with asyncio.TaskGroup() as group:
        dialers = [group.create_task(dial(peer)) for peer in PEERS if peer != NODE]
        node = group.create_task(run_node())
        yield
        node.cancel()
        await asyncio.wait([node])  # it needs the network to hand over its leadership
        for dialer in dialers:
            dialer.cancel()


app = FastAPI(lifespan=lifespan)

# The network.

PEERS = dict(peer.split("=", 1) for peer in os.environ["PEERS"].split())
AUTHORIZATION = f"Bearer {os.environ['SECRET']}"
outboxes = defaultdict[str, list[asyncio.Queue[bytes]]](list)  # one for each open WebSocket
network = MessageNetwork(NODE, lambda recipient, data: outboxes[recipient][-1].put_nowait(data))


async def relay(
    peer: str, send: Callable[[bytes], Awaitable[None]], incoming: AsyncIterable[Any]
) -> None:
    """Carry messages in both directions until the WebSocket closes."""
    outbox = asyncio.Queue[bytes](maxsize=1000)
    outboxes[peer].append(outbox)

    async def keep_sending() -> None:
        while True:
            await send(await outbox.get())

    sending = asyncio.create_task(keep_sending())
    try:
        async for data in incoming:
            network.deliver(peer, data)
    finally:
        outboxes[peer].remove(outbox)
        sending.cancel()


@app.websocket("/paxos/{peer}")
async def accept(socket: WebSocket, peer: str) -> None:
    """Admit a peer that knows the secret."""
    if not compare_digest(socket.headers.get("authorization", "").encode(), AUTHORIZATION.encode()):
        await socket.close()
        return
    await socket.accept()
    await relay(peer, socket.send_bytes, socket.iter_bytes())


async def dial(peer: str) -> None:
    """Stay connected to a peer."""
    url = f"{PEERS[peer]}/paxos/{NODE}"
    headers = {"authorization": AUTHORIZATION}
    while True:
        with suppress(OSError, WebSocketException):
            async with connect(url, additional_headers=headers, proxy=None) as socket:
                await relay(peer, socket.send, socket)
        await asyncio.sleep(0.25)


# The application.


async def run_node() -> None:
    """Run this instance's node. If it fails, stop the server too."""
    try:
        async with join("cluster.toml", NODE, network=network, timeout=10) as app.state.cluster:
            await asyncio.Future()
    except Exception:
        signal.raise_signal(signal.SIGTERM)
        raise


def cluster() -> ObjectCluster:
    """Return the shared objects, once the node has started."""
    started: ObjectCluster | None = app.state.cluster
    if started is None:
        raise HTTPException(503, "waiting for the other instances")
    return started


@app.post("/stock/{item}")
async def restock(item: str, count: int) -> int:
    """Add to an item's count, while no other request on any instance does."""
    stock = cluster().dict[str, int]("stock")
    async with cluster().lock(f"restock {item}"):
        total = await stock.get(item, 0) + count
        await stock.set(item, total)
    return total


@app.get("/stock/{item}")
async def get(item: str) -> int:
    """Return an item's count."""
    return await cluster().dict[str, int]("stock").get(item, 0)


@app.get("/readyz")
async def ready() -> str:
    """Check this instance's node."""
    if reason := await cluster().not_ready_reason():
        raise HTTPException(503, reason)
    return "ok"


@app.exception_handler(FaultError)
async def unavailable(_: Request, error: FaultError) -> JSONResponse:
    """Report that no majority of the instances answered in time."""
    return JSONResponse({"error": str(error)}, 503)
