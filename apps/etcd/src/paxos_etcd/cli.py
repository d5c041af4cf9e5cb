"""The `paxos-etcd` command."""

import argparse
import asyncio
import gc
import logging
import os
import signal
import ssl
import sys
import textwrap
from contextlib import closing, suppress
from pathlib import Path
lazy import resource

from paxos import FaultError, MisuseError, PaxosError
from paxos.runtime import new_event_loop, write_output_in_background
from paxos_etcd.flags import SUPPORTED, Flag, Flags, read_flags
from paxos_etcd.importer import Gateway, import_store
from paxos_etcd.limits import Limits
from paxos_etcd.maintenance import ETCD_VERSION
from paxos_etcd.server import Settings, serve
from paxos_etcd.settings import DEFAULT_CLUSTER, DEFAULT_LISTEN, settings_from, verify_as_etcd
from paxos_etcd.snapshots import restore_snapshot, snapshot_parser
from paxos_etcd.tasks import race
from paxos_etcd.urls import parse_urls

LIMIT_HELP = {
    "quota_bytes": "refuse puts while keys, history and leases exceed this",
    "keep_revisions": "compact all but this many revisions; 0 leaves compaction to clients",
    "max_request_bytes": "the largest request",
    "max_connections": "client connections to this node",
    "max_streams": "concurrent gRPC calls on one connection",
    "max_watchers": "watchers on this node",
}

INTERRUPTED = "the import was interrupted: run it again. Until then, the target may refuse clients"

GC_THRESHOLD = 10_000

LOG_FORMAT = "%(asctime)s %(levelname)s %(message)s"

LOG_LEVELS = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "error": logging.ERROR,
    "panic": logging.CRITICAL,
    "fatal": logging.CRITICAL,
}


def parser() -> argparse.ArgumentParser:
    """Return the parser of a node's own options. `flags` reads those of etcd."""
    etcd_flags = ", ".join(f"--{name}" for name in SUPPORTED)
    flag_list = textwrap.fill(etcd_flags, width=78, break_on_hyphens=False)
    command = argparse.ArgumentParser(
        prog="paxos-etcd",
        description="Run a node of an etcd-compatible store. Without options: a one-node cluster.",
        epilog=f"These flags of etcd, and their ETCD_* variables, work too:\n{flag_list}\n\n"
        "To copy a running etcd into a new cluster, see `paxos-etcd import --help`.\n"
        "To restore a snapshot, see `paxos-etcd snapshot restore --help`.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = command.add_argument
    add("--version", action="version", version=f"etcd Version: {ETCD_VERSION} (paxos-etcd)")
    add("--cluster", type=Path, metavar="FILE", help=f"(default: create {DEFAULT_CLUSTER})")
    add("--node", metavar="ID", help="this node's ID (default: the only one in the file)")
    add("--data-dir", type=Path, metavar="DIR", help="(default: CLUSTER-ID beside the file)")
    add("--listen", metavar="HOST:PORT", help=f"(default: {DEFAULT_LISTEN})")
    add("--advertise", metavar="URL,...", help="for the member list (default: from --listen)")
    add = command.add_argument_group("TLS for clients").add_argument
    add("--cert-file", type=_file, metavar="FILE", help="the server's certificate")
    add("--key-file", type=_file, metavar="FILE", help="its private key")
    add(
        "--trusted-ca-file",
        type=_file,
        metavar="FILE",
        help="require client certificates signed by this CA",
    )
    add = command.add_argument_group("limits").add_argument
    for field, description in LIMIT_HELP.items():
        option = f"--{field.replace('_', '-')}"
        default = getattr(Limits, field)
        add(option, type=_count, metavar="N", help=f"{description} ({default})")
    return command


def import_parser() -> argparse.ArgumentParser:
    """Return the parser of `paxos-etcd import`."""
    command = argparse.ArgumentParser(
        prog="paxos-etcd import",
        description="Copy a running etcd, with its revisions and leases, into a running cluster "
        "that has never been written to. The source is only read.",
    )
    add = command.add_argument
    add("--from", dest="source", required=True, metavar="URL", help="a client URL of etcd")
    add("--to", dest="target", required=True, metavar="URL", help="a client URL of paxos-etcd")
    add(
        "--keep-revisions",
        type=_count,
        default=Limits.keep_revisions,
        metavar="N",
        help="how much of the history to copy (%(default)s)",
    )
    tls_groups = {"": "TLS, as for etcdctl", "to-": "TLS for --to, if it differs"}
    for prefix, title in tls_groups.items():
        add = command.add_argument_group(title).add_argument
        add(f"--{prefix}cacert", type=Path, metavar="FILE", help="the CA of the server")
        add(f"--{prefix}cert", type=Path, metavar="FILE", help="the client's certificate")
        add(f"--{prefix}key", type=Path, metavar="FILE", help="its private key")
    return command


def main(arguments: list[str] | None = None) -> int:
    """Run a node until SIGTERM or SIGINT, an import, or a restore. Return the exit status."""
    arguments = sys.argv[1:] if arguments is None else arguments
    if arguments[:1] not in (["import"], ["snapshot"]):
        write_output_in_background(logging.Formatter(LOG_FORMAT))
    logging.basicConfig(level=logging.INFO, format=LOG_FORMAT)
    try:
        if arguments[:1] == ["import"]:
            _import(import_parser().parse_args(arguments[1:]))
        elif arguments[:1] == ["snapshot"]:
            print(restore_snapshot(snapshot_parser().parse_args(arguments[1:])))
        else:
            _run_node(arguments)
    except (PaxosError, OSError) as error:
        print(f"paxos-etcd: {error}", file=sys.stderr)
        return 2 if isinstance(error, MisuseError) else 1
    return 0


def _run_node(arguments: list[str]) -> None:
    flags, others = read_flags(arguments, os.environ)
    options = parser().parse_args(others)
    _raise_file_limit()
    settings = settings_from(options, flags)
    _set_log_level(flags)  # only now, so that it hides no warning about the flags
    _collect_less_often()
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(_run_until_signal(settings))


def _set_log_level(flags: Flags) -> None:
    level = flags.get("log-level", Flag("info", ""))
    if level.value.lower() not in LOG_LEVELS:
        raise MisuseError(f"{level.source} must be one of {', '.join(LOG_LEVELS)}")
    logging.getLogger().setLevel(LOG_LEVELS[level.value.lower()])
    logging.getLogger("hpack").setLevel(logging.WARNING)  # it would log every header


def _raise_file_limit() -> None:
    """Use all the descriptors that the system allows, as etcd does."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(ValueError, OSError):  # macOS refuses an unlimited number
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def _collect_less_often() -> None:
    """By default, a few concurrent calls start the garbage collector, which finds them in use."""
    gc.freeze()  # the modules, which would lengthen each full collection
    gc.set_threshold(GC_THRESHOLD)


async def _run_until_signal(settings: Settings) -> None:
    loop = asyncio.get_running_loop()
    stop = asyncio.Event()
    for number in signal.SIGTERM, signal.SIGINT:
        loop.add_signal_handler(number, stop.set)
    if signal.getsignal(signal.SIGHUP) is signal.SIG_DFL:  # not under nohup
        # Log rotation may send it to all nodes at once. A terminal sends it when it closes.
        loop.add_signal_handler(signal.SIGHUP, stop.set if os.isatty(2) else _ignore_hangup)
    await race(serve(settings), stop.wait())


def _ignore_hangup() -> None:
    logging.getLogger("paxos_etcd").warning("SIGHUP is ignored: to stop this node, send SIGTERM")


def _import(options: argparse.Namespace) -> None:
    source_tls = _client_tls(options.cacert, options.cert, options.key)
    # The target's files default to the source's, but a key always goes with its certificate.
    target_tls = _client_tls(
        options.to_cacert or options.cacert,
        options.to_cert or options.cert,
        options.to_key if options.to_cert else options.key,
    )
    default_scheme = "https" if options.cacert else "http"
    source_url = parse_urls(options.source, "--from", default_scheme)[0]
    target_url = parse_urls(options.target, "--to", source_url.scheme)[0]
    with (
        closing(Gateway(source_url, source_tls)) as source,
        closing(Gateway(target_url, target_tls)) as target,
    ):
        try:
            summary = import_store(source, target, options.keep_revisions)
        except KeyboardInterrupt:
            raise FaultError(INTERRUPTED) from None
    print(
        f"Imported {summary.keys} keys and {summary.leases} leases at revision {summary.revision}, "
        f"with the history from revision {summary.compacted}"
    )
    if summary.missed:
        print(
            f"paxos-etcd: warning: {summary.missed} later revisions of the source were not copied. "
            "If they matter, stop its writers, and import into a new cluster again",
            file=sys.stderr,
        )


def _client_tls(cacert: Path | None, cert: Path | None, key: Path | None) -> ssl.SSLContext:
    try:
        context = ssl.create_default_context(cafile=cacert)
        if cert is not None:
            context.load_cert_chain(cert, key)
    except OSError as error:
        raise MisuseError(f"cannot load the TLS files: {error}") from error
    verify_as_etcd(context)
    return context


def _file(argument: str) -> Path | None:
    """Templates for etcd pass an empty value for a file that is not used."""
    return Path(argument) if argument else None


def _count(argument: str) -> int:
    if not argument.isdecimal():
        raise argparse.ArgumentTypeError(f"{argument!r} is not a whole number")
    return int(argument)
