"""A web service whose data is shared by three nodes, with FastAPI.

Write a cluster.toml, as the README shows. Then start its three nodes, each in a terminal or on
a machine of its own:

    pip install fastapi uvicorn
    NODE=A uvicorn web:app --port 8001
"""

import os
import signal
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException

from paxos import PaxosError
from paxos.objects import join


@asynccontextmanager
async def running_node(app: FastAPI) -> AsyncGenerator[None]:
    """Run the node as long as the service."""
    try:
        async with join(os.environ.get("CLUSTER", "cluster.toml"), os.environ["NODE"]) as cluster:
            app.state.node = cluster.server
            app.state.stock = cluster.dict[str, int]("stock")
            yield
    except PaxosError:
        signal.raise_signal(signal.SIGTERM)  # otherwise the service would go on without its node
        raise


app = FastAPI(lifespan=running_node)


@app.put("/stock/{item}")
async def put(item: str, count: int) -> None:
    """Set how many there are. Most of the nodes have saved it when this returns."""
    await app.state.stock.set(item, count)


@app.get("/stock/{item}")
async def get(item: str) -> int:
    """Tell how many there are. It reflects every earlier answer of any node."""
    count: int = await app.state.stock.get(item, 0)
    return count


@app.get("/readyz")
async def ready() -> str:
    """Tell a load balancer whether to send requests here."""
    not_ready_reason = app.state.node.not_ready_reason()
    if not_ready_reason:
        raise HTTPException(503, not_ready_reason)
    return "ok"
