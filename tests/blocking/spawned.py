"""What the children in `test_spawned_children.py` import."""

from dataclasses import dataclass


@dataclass
class Order:
    item: str


def work(cluster, lock, orders, hits):
    with lock:
        orders.set("ann", Order("bolt"))
        hits.add()
    return cluster.async_cluster.client.cluster_id, id(cluster.async_cluster)
