"""A FastAPI service with several workers, each of which is a client of the cluster.

Run `paxos node` on each of three hosts. Then:

    pip install fastapi uvicorn
    export PAXOS_SECRET=$(cat shop.secret)
    PAXOS_CLUSTER=paxos://10.0.0.1:7000/shop uvicorn fastapi_stock:app --workers 4
"""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse

from paxos.objects import FaultError, connect


@asynccontextmanager
async def connected(app: FastAPI) -> AsyncGenerator[None]:
    """Give each worker one connection, which all its requests share."""
    async with connect(timeout=5) as cluster:
        app.state.stock = cluster.dict[str, int]("stock")
        yield


app = FastAPI(lifespan=connected)


@app.put("/stock/{item}")
async def put(item: str, count: int) -> None:
    """Set an item's count. When this returns, a majority of the nodes has saved it."""
    await app.state.stock.set(item, count)


@app.get("/stock/{item}")
async def get(item: str) -> int:
    """Return an item's count. The read reflects every write that any worker has acknowledged."""
    count: int = await app.state.stock.get(item, 0)
    return count


@app.get("/readyz")
async def ready() -> None:
    """Check that a majority of the nodes answers."""
    await app.state.stock.size()


@app.exception_handler(FaultError)
async def unavailable(_: Request, error: FaultError) -> JSONResponse:
    """Report that no majority of the nodes answered in time."""
    return JSONResponse({"error": str(error)}, 503)
