"""What `paxos status` must say, and what must hold in the end."""

import asyncio

from operations.deploys import messages
from operations.deploys.app import ORDINARY_ITEM
from operations.deploys.site import START_SECONDS, DeployError
from operations.hosts import TIMEOUT

ATTEMPTS = 3
"""How often the operator runs `paxos status` while a node does not answer, or has no leader."""


async def read_status(site, clients, *, compare=False):
    """Run `paxos status`, and check its advice."""
    processes = [node.server for node in site.nodes]
    report = await site.status(compare=compare)
    if processes == [node.server for node in site.nodes]:
        for divergence in messages.divergences_in(report.error):
            _check_advice(site, clients, divergence)
    if any(map(messages.reports_overwritten_state, [report.error, *report.lines])):
        clients.excuse_overrun()
    return report


def _check_advice(site, clients, divergence):
    """Each source must have the prices of a first run. If a node has them, one must be named.

    None need be while all other nodes are starting. Until their replay is accepted, they do not
    report which calls they have answered, so status cannot tell which calls a repair would lose.
    """
    numbers = clients.sales_in(divergence.slots) - clients.excused_prices
    nodes = [node for node in site.named(divergence.names) if site.has_caught_up(node)]
    differing = _differing(nodes, numbers)
    has_never_restarted = any(len(node.releases_started) == 1 for node in nodes)
    is_alone = sum(not node.is_starting for node in site.nodes) == 1
    if has_never_restarted and not is_alone and not divergence.sources:
        raise DeployError("status names no source, although there is one", divergence.text)
    for source in site.named(divergence.sources):
        if source not in nodes:
            continue
        changed = {it for it in differing if not clients.has_first_price(source, it)}
        if changed:
            details = f"{source} has changed the sales {changed}: {divergence.text}"
            raise DeployError("status names a source without a first run", details)


async def compare(site, clients):
    """Run `paxos status --compare`, and return its error. It succeeds only if no call differs."""
    for _ in range(ATTEMPTS):
        numbers = set(clients.acknowledged)
        if all(node.is_ready for node in site.nodes):
            clients.record_comparison()
        error = (await read_status(site, clients, compare=True)).error
        if not error:
            _check_success(site, clients, numbers)
        if not messages.is_transient(error):
            break
        await asyncio.sleep(2)
    return error


async def check_status(site, clients, compared):
    """While a node serves without one of the `compared` sales, plain `paxos status` must fail.

    So it must if all nodes lack any sale. Otherwise it does not run, because it makes them compare.
    """
    if not all(map(site.has_caught_up, site.nodes)):
        return
    clients.excuse_untraced()
    missing = set().union(*map(clients.missing_on, site.nodes))
    numbers = clients.lost() | missing.intersection(compared)
    if numbers and not (await read_status(site, clients)).error:
        _check_success(site, clients, numbers)


def _check_success(site, clients, numbers):
    """Status has succeeded, so each node must have these sales."""
    clients.excuse_untraced()
    clients.excuse_unread_prices()
    missing = {node.name: clients.missing_on(node) & numbers for node in site.running}
    if clients.lost() & numbers:
        kind = f"a call is undone, and status succeeds ({site.last_repair})"
        raise DeployError(kind, f"missing sales: {missing}")
    if any(missing.values()):
        raise DeployError("nodes disagree, and status succeeds", f"missing sales: {missing}")
    if differing := _differing(site.running, numbers & clients.acknowledged.keys()):
        raise DeployError("nodes disagree, and status succeeds", f"prices of {differing}")


def _differing(nodes, numbers):
    states = [node.sales for node in nodes]
    return {it for it in numbers if len({sales.get(it) for sales in states}) > 1}


async def check_cluster(site, clients):
    """In the end, all nodes serve, and have each call that was not given up."""
    if not await clients.sell(ORDINARY_ITEM, TIMEOUT):
        raise DeployError("the cluster does not work", "the last call fails")
    if not await site.happens(lambda: all(map(site.has_caught_up, site.nodes)), START_SECONDS):
        raise DeployError("the cluster does not work", "a node is not ready")
    clients.excuse_untraced()
    for node in site.nodes:
        if missing := clients.missing_on(node):
            raise DeployError("a call is missing at the end", f"{node} lacks {missing}")
        if node.sales != site.nodes[0].sales:
            raise DeployError("nodes differ at the end", f"{node} differs from A")
