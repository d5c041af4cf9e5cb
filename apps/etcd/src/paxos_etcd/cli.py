"""The `paxos-etcd` command."""

import argparse
import asyncio
import logging
import signal
import ssl
import sys
from dataclasses import fields
from pathlib import Path

from paxos import MisuseError, PaxosError
from paxos.runtime import Address, read_cluster_file
from paxos_etcd.node import Limits
from paxos_etcd.server import serve_store
from paxos_etcd.tasks import race

DEFAULT_CLUSTER = Path("paxos-etcd.toml")

LIMIT_HELP = {
    "quota_bytes": "refuse puts while keys, history and leases exceed this",
    "keep_revisions": "compact all but this many revisions; 0 leaves compaction to clients",
    "max_request_bytes": "the largest request",
    "max_connections": "client connections to this node",
    "max_streams": "concurrent gRPC calls on one connection",
    "max_watchers": "watchers on this node",
}

log = logging.getLogger("paxos_etcd")


def parser() -> argparse.ArgumentParser:
    """Return the parser of the command line."""
    command = argparse.ArgumentParser(
        prog="paxos-etcd",
        description="Run a node of an etcd-compatible store. Without options: a one-node cluster.",
    )
    add = command.add_argument
    add("--cluster", type=Path, metavar="FILE", help=f"(default: create {DEFAULT_CLUSTER})")
    add("--node", metavar="ID", help="this node's ID (default: the only one in the file)")
    add("--data-dir", type=Path, metavar="DIR", help="(default: CLUSTER-ID beside the file)")
    add("--listen", default="127.0.0.1:2379", metavar="HOST:PORT", help="(default: %(default)s)")
    add("--advertise", metavar="URL", help="the URL in the member list (default: from --listen)")
    add = command.add_argument_group("TLS for clients").add_argument
    add("--cert-file", type=Path, metavar="FILE", help="the server's certificate")
    add("--key-file", type=Path, metavar="FILE", help="its private key")
    add(
        "--trusted-ca-file",
        type=Path,
        metavar="FILE",
        help="require client certificates signed by this CA",
    )
    add = command.add_argument_group("limits").add_argument
    for field in fields(Limits):
        option, what = f"--{field.name.replace('_', '-')}", LIMIT_HELP[field.name]
        add(option, type=_count, default=field.default, metavar="N", help=f"{what} (%(default)s)")
    return command


def main(arguments: list[str] | None = None) -> int:
    """Run a node until SIGTERM or SIGINT, and return the exit status."""
    options = parser().parse_args(arguments)
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    try:
        with asyncio.Runner(loop_factory=_event_loop) as runner:
            runner.run(_run_until_signal(options))
    except (PaxosError, OSError) as error:
        print(f"paxos-etcd: {error}", file=sys.stderr)
        return 2 if isinstance(error, MisuseError) else 1
    return 0


def _event_loop() -> asyncio.AbstractEventLoop:
    try:
        import uvloop  # noqa: PLC0415 - plain-paxos installs it only where it exists
    except ImportError:
        return asyncio.new_event_loop()
    return uvloop.new_event_loop()


async def _run_until_signal(options: argparse.Namespace) -> None:
    stop = asyncio.Event()
    for number in signal.SIGTERM, signal.SIGINT:
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    await race(_run(options), stop.wait())


async def _run(options: argparse.Namespace) -> None:
    listen, tls = Address.parse(options.listen), _tls_context(options)
    if listen.host in ("0.0.0.0", "::") and not options.advertise:  # noqa: S104 - only compared
        raise MisuseError(f"clients cannot connect to {listen}: pass their URL with --advertise")
    is_loopback = listen.host.startswith("127.") or listen.host in ("::1", "localhost")
    if not (is_loopback or options.trusted_ca_file):
        log.warning("anyone who reaches %s can read and write: see --trusted-ca-file", listen)
    file = options.cluster or _default_cluster_file(listen)
    cluster = read_cluster_file(file)
    if options.node is None and len(cluster.addresses) > 1:
        raise MisuseError(f"pass --node with one of {', '.join(cluster.addresses)}")
    node_id = cluster.require(options.node or next(iter(cluster.addresses)))
    await serve_store(
        cluster,
        node_id,
        options.data_dir or file.parent / f"{cluster.name}-{node_id}",
        listen,
        url=(options.advertise or f"{'https' if tls else 'http'}://{listen}").rstrip("/"),
        tls=tls,
        limits=Limits(**{field.name: getattr(options, field.name) for field in fields(Limits)}),
    )


def _default_cluster_file(listen: Address) -> Path:
    """Write the file of a one-node cluster, so that `paxos status` and others can find the node."""
    if not DEFAULT_CLUSTER.exists():
        DEFAULT_CLUSTER.write_text(
            'cluster = "paxos-etcd"\nmode = "log"\n\n'
            f'[nodes.A]\naddress = "127.0.0.1:{listen.port + 1}"\n'
        )
    return DEFAULT_CLUSTER


def _tls_context(options: argparse.Namespace) -> ssl.SSLContext | None:
    if not (options.cert_file or options.key_file or options.trusted_ca_file):
        return None
    if not (options.cert_file and options.key_file):
        raise MisuseError("TLS needs both --cert-file and --key-file")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_alpn_protocols(["h2", "http/1.1"])
    try:
        context.load_cert_chain(options.cert_file, options.key_file)
        if options.trusted_ca_file:
            context.load_verify_locations(options.trusted_ca_file)
            context.verify_mode = ssl.CERT_REQUIRED
    except OSError as error:
        raise MisuseError(
            f"cannot load the TLS files: {error}. Check that they exist, are in PEM format, and "
            "that the key matches the certificate"
        ) from error
    return context


def _count(argument: str) -> int:
    if not argument.isdecimal():
        raise argparse.ArgumentTypeError(f"{argument!r} is not a whole number")
    return int(argument)
