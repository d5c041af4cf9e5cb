"""A Flask service whose orders are replicated across three nodes.

Write a cluster.toml, as the README shows. Then run this on each of the three hosts:

    pip install flask gunicorn
    NODE=A gunicorn --workers 4 flask_shop:app

Without NODE, the service is a client of the cluster in $PAXOS_CLUSTER.
"""

import os

from flask import Flask, abort, request

from paxos import FaultError, blocking

node = os.environ.get("NODE")
cluster = blocking.join("cluster.toml", node, shared=True) if node else blocking.connect()
numbers = cluster.counter("order-numbers")
orders = cluster.dict[int, str]("orders")

app = Flask(__name__)


@app.post("/orders")
def place_order() -> dict[str, int]:
    """Store an order. When this returns, a majority of the nodes has saved it."""
    item = request.form["item"]
    number = numbers.add()
    orders.set(number, item)
    return {"number": number}


@app.get("/orders/<int:number>")
def show_order(number: int) -> dict[str, str]:
    """Return an order, whichever worker or host stored it."""
    return {"item": orders.get(number) or abort(404)}


@app.errorhandler(FaultError)
def unavailable(error: FaultError) -> tuple[dict[str, str], int]:
    """Report that no majority of the nodes answered in time."""
    return {"error": str(error)}, 503
