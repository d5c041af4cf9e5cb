"""A shop with feature flags, a job queue, a lock and a singleton job, and no other server.

docs/start/tutorial.md takes it from one node to three hosts. In this directory:

    pip install fastapi uvicorn
    NODE=A uvicorn app:app --workers 3
"""

import asyncio
import logging
import os
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass

from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse

from paxos.objects import ObjectCluster, PaxosError, join

logging.basicConfig(format="%(asctime)s [%(process)d] %(levelname)s %(message)s")
log = logging.getLogger("shop")

CLUSTER = os.environ.get("PAXOS_CLUSTER", "cluster.toml")
"""The same file that the `paxos` command uses. It is the only place that names the cluster."""


@dataclass
class Order:
    """A job of the queue."""

    number: int
    item: str


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[None]:
    """Run once in each worker."""
    async with join(CLUSTER, os.environ["NODE"], shared=True, timeout=5, session_ttl=5) as cluster:
        app.state.cluster = cluster
        app.state.flags = await cluster.dict[str, bool]("flags").mirror(wait=2)
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(repeat(job, cluster)) for job in (ship, report)]
            yield
            for task in tasks:
                task.cancel()


async def repeat(job: Callable[[ObjectCluster], Awaitable[None]], cluster: ObjectCluster) -> None:
    """Run a background job again and again, also after an outage or a lost lock."""
    while True:
        try:
            await job(cluster)
        except Exception as error:  # noqa: BLE001 - one failure must not end the job
            log.warning("%s failed: %r", job.__name__, error)
            await asyncio.sleep(1)


app = FastAPI(lifespan=lifespan)


@app.put("/flags/{name}")
async def set_flag(name: str, enabled: bool) -> None:
    """Change a flag in all workers of all hosts."""
    cluster: ObjectCluster = app.state.cluster
    await cluster.dict[str, bool]("flags").set(name, enabled)


@app.post("/orders")
async def place_order(item: str) -> int:
    """Queue an order, and return its number."""
    if app.state.flags.get("closed"):  # read from memory
        raise HTTPException(409, "the shop is closed")
    cluster: ObjectCluster = app.state.cluster
    number = await cluster.counter("order-numbers").add()
    await cluster.queue[Order]("orders").put(Order(number, item))
    return number


async def ship(cluster: ObjectCluster) -> None:
    """Ship one order. If this worker dies first, another one gets it."""
    async with cluster.queue[Order]("orders").take() as order:
        await cluster.dict[int, str]("shipped").set(order.number, order.item)


@app.get("/orders/{number}")
async def is_shipped(number: int) -> bool:
    """Return whether an order has been shipped."""
    cluster: ObjectCluster = app.state.cluster
    return await cluster.dict[int, str]("shipped").get(number) is not None


@app.post("/stock/{item}")
async def restock(item: str, count: int) -> int:
    """Add to the stock of an item, and return the total."""
    cluster: ObjectCluster = app.state.cluster
    stock = cluster.dict[str, int]("stock")
    async with cluster.lock(f"stock/{item}", timeout=10) as held:
        total = await stock.get(item, 0) + count
        await stock.set(item, total, holding=held)  # refused if the lock was lost
    return total


async def report(cluster: ObjectCluster) -> None:
    """Count the shipped orders every five seconds, in one worker of the whole cluster."""
    async with cluster.election("reporter").lead() as held:
        while True:
            shipped = await cluster.dict[int, str]("shipped").size()
            await cluster.dict[str, int]("report").set("shipped", shipped, holding=held)
            await asyncio.sleep(5)


@app.get("/readyz")
async def ready() -> str:
    """Fail unless this host's node and this worker's flags are ready."""
    if reason := await app.state.cluster.not_ready_reason():
        raise HTTPException(503, reason)
    if not app.state.flags.is_connected:
        raise HTTPException(503, "the flags are not up to date")
    return "ok"


@app.exception_handler(PaxosError)
@app.exception_handler(TimeoutError)
async def unavailable(_: Request, error: Exception) -> JSONResponse:
    """Report an outage, a full cluster, or a lock that stayed busy."""
    return JSONResponse({"detail": str(error)}, 503)
