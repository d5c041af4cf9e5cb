"""`paxos objects dump` and `load`: the contents of all objects as JSON Lines."""

# pyright: reportPrivateUsage=false

import argparse
import os
import shutil
import stat
from collections.abc import Iterable
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import IO, Any, Final, NamedTuple

import msgspec
from msgspec import UNSET, UnsetType, msgpack

from paxos.cli._cluster.requests import read_log_cluster, run_request
from paxos.cli._objects.commands import Untyped
from paxos.cli._objects.dump_format import (
    REMOVE_MARKS,
    Line,
    encode_lines,
    for_terminal,
    invalid_line,
    read_lines,
)
from paxos.cli._objects.export import read_all
from paxos.cli._shell.files import keep_aside
from paxos.cli._shell.output import OK, Answer, Output, name_of_file
from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import msgpack_decoder
from paxos.errors import MisuseError, PaxosError
from paxos.objects import ObjectCluster, connect
from paxos.objects._containers.base import first_that_fit
from paxos.objects._machine.keys import THERE
from paxos.objects._machine.machine import Objects
from paxos.runtime._backup.format import sync_directory
from paxos.runtime._process.private_files import for_owner_only
from paxos.state_machine._classes.application import Call
from paxos.state_machine._types.durations import milliseconds
from paxos.state_machine._types.serializers import check_integer

WRITES_PER_COMMAND: Final = 200

FIELDS: Final = {
    "dict": ({"key", "value"}, {"ttl"}),
    "set": ({"key"}, {"ttl"}),
    "counter": ({"value"}, {"ttl"}),
    "queue": ({"value"}, {"delay", "attempts"}),
}
"""The required and the optional fields of an entry, for each sort of object."""


class Write(NamedTuple):
    """The command that loads a line, and the plain write whose size counts against the limit."""

    call: Call[Any]
    sized_as: Call[Any]


def dump(options: argparse.Namespace, out: Output) -> Answer:
    """Write the contents of all objects to a file."""
    settings = read_log_cluster(options)
    # Read first, because an outage must leave no file.
    lines = run_request(read_all(settings, options.timeout))
    encoded_lines = encode_lines(lines)
    if _is_replaceable(options.file):
        path = options.file.resolve()
        _replace_file(path, encoded_lines, keeps_old=_must_keep(path, lines))
    else:
        with _opened(options.file, "wb") as file:
            file.writelines(map(for_terminal, encoded_lines) if file.isatty() else encoded_lines)
            file.flush()
    count = len({line.name for line in lines})
    out.print(f"Wrote {count} objects to {name_of_file(options.file)}")
    return OK, {"objects": count}


def load(options: argparse.Namespace, out: Output) -> Answer:
    """Create the objects of a dump. Nothing is written if it is invalid, or if one exists."""
    with _opened(options.file, "rb") as file:
        lines = read_lines(file, name_of_file(options.file))
        if not lines and not _is_regular(file):
            raise MisuseError(
                f"{name_of_file(options.file)} is empty, so the command that wrote it may have "
                "failed. Nothing was loaded. If the cluster may be empty, dump it to a file"
            )

    async def write() -> int:
        async with connect(read_log_cluster(options), timeout=options.timeout) as cluster:
            names, writes = _parse(cluster, lines, name_of_file(options.file))
            for info in await cluster.list_objects():
                if info.name in names:
                    raise MisuseError(
                        f"the object {info.name!r:.200} exists, so nothing was loaded: delete it "
                        "with `paxos objects delete --all`, or remove its lines from the dump and "
                        f"{REMOVE_MARKS}"
                    )
            try:
                await _send(cluster, writes)
            except PaxosError as error:
                remedy = "Some objects may have been loaded: delete them before you load again"
                error.args = (f"{error}. {remedy}",)
                raise
            return len(names)

    count = run_request(write())
    out.print(f"Loaded {count} objects")
    return OK, {"objects": count}


def _opened(file: Path | IO[bytes], mode: str) -> IO[bytes] | nullcontext[IO[bytes]]:
    return file.open(mode) if isinstance(file, Path) else nullcontext(file)


# Dumping.


def _must_keep(path: Path, lines: list[Line]) -> bool:
    """Whether this file holds anything but a dump, or most objects with entries have lost them."""
    if not path.exists() or not path.stat().st_size:
        return False
    try:
        with path.open("rb") as file:
            old_lines = read_lines(file, str(path)).values()
    except MisuseError, OSError:
        return True
    old_names = _names_with_entries(old_lines)
    remaining = old_names & _names_with_entries(lines)
    return 2 * len(remaining) < len(old_names)


def _names_with_entries(lines: Iterable[Line]) -> set[str]:
    entries = (
        line for line in lines if line.key is not UNSET or line != Line(line.name, line.type)
    )
    return {line.name for line in entries}


def _is_replaceable(file: Path | IO[bytes]) -> bool:
    """Whether this is a regular file or a new one, and not a stream, a pipe or a device."""
    return isinstance(file, Path) and (file.is_file() or not file.exists())


def _replace_file(path: Path, texts: Iterable[bytes], *, keeps_old: bool = False) -> None:
    """Write all of a file, or leave it unchanged. An existing file keeps its mode."""
    unfinished = path.with_name(f"{path.name}.{os.getpid()}.partial")
    try:
        unfinished.unlink(missing_ok=True)  # a leftover would keep its own mode
        with open(unfinished, "xb", opener=for_owner_only) as file:
            if path.exists():
                shutil.copymode(path, unfinished)
            file.writelines(texts)
            file.flush()
            os.fsync(file.fileno())
        if keeps_old:
            keep_aside(path)
        unfinished.replace(path)
        sync_directory(path.parent)
    except OSError as error:
        raise MisuseError(f"cannot write {path}: {error.strerror}. Choose another file") from error
    finally:
        unfinished.unlink(missing_ok=True)


# Loading.


def _is_regular(file: IO[bytes]) -> bool:
    """Whether this is a file on disk, which `dump` writes either completely or not at all."""
    try:
        return stat.S_ISREG(os.fstat(file.fileno()).st_mode)
    except OSError:  # a stream without a descriptor
        return False


def _parse(
    cluster: ObjectCluster, lines: dict[int, Line], file: str
) -> tuple[set[str], list[Write]]:
    """Return the names of the objects in a dump, and the writes that create them."""
    objects: dict[str, Untyped] = {}
    writes: list[Write] = []
    for line_number, line in lines.items():
        try:
            if line.name not in objects:
                objects[line.name] = Untyped(cluster, line.name, line.type)
                _check_type(objects[line.name])
            write = _write_of(objects[line.name], line)
            cluster.check_size(write.sized_as)
            writes.append(write)
        except (MisuseError, OverflowError, *UNREADABLE) as error:
            raise invalid_line(file, line_number, error) from error
    return set(objects), writes


def _write_of(shared: Untyped, line: Line) -> Write:
    """Return the write that loads a line. Raises `MisuseError` if the line is invalid."""
    if line.type != shared.kind:
        raise MisuseError(f"{line.name!r} is a {shared.kind} in an earlier line")
    fields = _entry_fields(line)
    if not fields and shared.sort != "counter":
        create = Objects.create.call(shared.name, shared.kind)
        return Write(create, create)
    _check_fields(shared.sort, fields)
    if shared.sort == "counter":
        return _counter_write(shared, line)
    if shared.sort == "queue":
        return _queue_write(shared, line)
    return _key_write(shared, line)


def _check_type(shared: Untyped) -> None:
    """Check that a program can open the object. Clients compare its type as text."""
    if shared.kind == "counter":
        return
    if shared.sort not in {"dict", "set", "queue"} or not shared.kind.endswith("]"):
        raise MisuseError(f"{shared.kind!r} is not the type of a dict, set, counter or queue")
    positions = [0, 1] if shared.sort == "dict" else [0]
    try:
        parameters = [shared.coder(position).kind for position in positions]
    except MisuseError:  # it names a class of the program
        return
    expected = f"{shared.sort}[{', '.join(parameters)}]"
    if shared.kind != expected:
        raise MisuseError(f"write the type {shared.kind!r} as {expected!r}")


def _entry_fields(line: Line) -> list[str]:
    """Return the fields that a line has besides the name and the type of its object."""
    names = [name.removesuffix("_msgpack") for name in msgspec.to_builtins(line)]
    return [name for name in names if name not in {"name", "type"}]


def _check_fields(sort: str, fields: list[str]) -> None:
    required, optional = FIELDS[sort]
    given = [name for name in fields if name not in optional]
    if sorted(given) != sorted(required):
        needed = " and ".join(sorted(required))
        raise MisuseError(f"an entry of a {sort} needs {needed}, but this one has {given}")


def _counter_write(shared: Untyped, line: Line) -> Write:
    check_integer("value", line.value)
    add = Objects.add.call(shared.name, shared.kind, line.value)
    if line.ttl is None:
        return Write(add, add)
    ttl = milliseconds("ttl", line.ttl)
    return Write(Objects.add_for.call(shared.name, shared.kind, line.value, ttl), add)


def _queue_write(shared: Untyped, line: Line) -> Write:
    item = _stored(shared, 0, line.value, line.value_msgpack)
    delay = milliseconds("delay", line.delay or 0, may_be_zero=True)
    append = Objects.append_attempted.call(shared.name, shared.kind, item, line.attempts, delay)
    return Write(append, Objects.append.call(shared.name, shared.kind, item))


def _key_write(shared: Untyped, line: Line) -> Write:
    """Return the write of a dict's entry or a set's item."""
    key = _stored(shared, 0, line.key, line.key_msgpack)
    if line.key_msgpack is UNSET:
        with suppress(MisuseError):  # unless its type names a class of the program
            coder = shared.coder(0)
            key = coder.encode(coder.decode(key), to_store=False)  # as in Python, 1 may become 1.0
    value = THERE
    if shared.sort == "dict":
        value = _stored(shared, 1, line.value, line.value_msgpack)
    put = Objects.put.call(shared.name, shared.kind, key, value)
    if line.ttl is None:
        return Write(put, put)
    ttl = milliseconds("ttl", line.ttl)
    return Write(Objects.put_for.call(shared.name, shared.kind, key, value, ttl), put)


def _stored(shared: Untyped, position: int, plain: object, exact: bytes | UnsetType) -> bytes:
    """Return a key or value as it is stored. Check its type, if the shell can build that."""
    data = msgpack.encode(plain) if exact is UNSET else exact
    msgpack_decoder(msgspec.Raw).decode(data)  # raises unless it is valid MessagePack
    try:
        coder = shared.coder(position)
    except MisuseError:
        return data
    coder.decode(data)
    return data


async def _send(cluster: ObjectCluster, writes: list[Write]) -> None:
    """Apply the writes in order, as many in each command as fit."""
    empty_transaction = Objects.transact.call({}, [])
    room = Untyped(cluster, "", "")._room_in(empty_transaction)
    done = 0
    while done < len(writes):
        payloads = [write.call.payload for write in writes[done : done + WRITES_PER_COMMAND]]
        batch = first_that_fit(payloads, room)
        if len(batch) == 1:  # it may be too large for a transaction
            await cluster.change(writes[done].call, sized_as=writes[done].sized_as)
        else:
            await cluster.change(Objects.transact.call({}, batch))
        done += len(batch)
