"""Chooses the state machine for an existing log."""

from collections.abc import Iterable, Iterator
from pathlib import Path

from paxos._engine.replication.catch_up import REPLAY_BYTES
from paxos.durable import Owner
from paxos.errors import MisuseError
from paxos.log.entries import Commands, Entry
from paxos.messages import Proposal
from paxos.state_machine._calls.sessions import ClientRequest, RecordPart, Request, decode_requests
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._classes.key_values import KeyValues
from paxos.state_machine._database.storage import STORAGE_DIR, Place
from paxos.state_machine._errors import CommandError, MalformedCommandError, UnknownCommandError
from paxos.state_machine._fenced_calls import is_for_objects, without_fences
from paxos.state_machine._replica.replica import Make, adapted
from paxos.store._log_store import LogStore


def place_in(data_dir: Path, owner: Owner) -> Place:
    """Return where a machine keeps its own storage, if it has one."""
    name = f"node {owner.node_id} of {owner.cluster} (incarnation {owner.incarnation})"
    return Place(str(data_dir.absolute() / STORAGE_DIR), name)


def machine_for[M: StateMachine](store: LogStore, data_dir: Path, make: Make[M]) -> Make[M]:
    """Adapt a machine factory to this log. Raises `MisuseError` if that would lose commands."""
    return machine_for_entries(store.machine, _entries(store), data_dir, make)


def machine_for_entries[M: StateMachine](
    name: str, entries: Iterable[Entry[bytes]], data_dir: Path, make: Make[M]
) -> Make[M]:
    """Like `machine_for`, given the name of the log's machine, and its entries.

    A node without a machine of its own runs the built-in `KeyValues` for a log of that name. But a
    user's class can have the same name, and the next snapshot would discard its state.
    """
    adapted_make = adapted(make, name)
    is_substituted = adapted_make is not make and name == KeyValues.__name__
    if is_substituted and _has_foreign_command(entries):
        raise MisuseError(
            f"{data_dir} holds the state of KeyValues, with commands that the store of "
            "`paxos node` does not know: start the node with your own class of that name"
        )
    return adapted_make


def _has_foreign_command(entries: Iterable[Entry[bytes]]) -> bool:
    """Whether the log has a command that neither the objects nor the built-in store know."""
    machine = KeyValues()
    for entry in entries:
        if any(isinstance(request, RecordPart) for request in _requests(entry)):
            return True  # only a user's class runs once
        for command in _client_commands(entry):
            if is_for_objects(command):
                continue
            try:
                machine.apply(without_fences(command))
            except UnknownCommandError, MalformedCommandError:
                return True
            except CommandError:  # such as removing a missing key
                continue
    return False


def _entries(store: LogStore) -> Iterator[Entry[bytes]]:
    """Yield the chosen entries that the log still has, and then the accepted ones."""
    slot = store.first_kept
    while slot < store.chosen_below:
        page = store.entries(slot, REPLAY_BYTES)
        yield from (proposal.value for proposal in page)
        slot += len(page)
    for vote in store.state.votes:
        if isinstance(vote, Proposal):
            yield vote.value


def _client_commands(entry: Entry[bytes]) -> list[bytes]:
    """Return the commands of an entry that are meant for the state machine."""
    return [request.command for request in _requests(entry) if isinstance(request, ClientRequest)]


def _requests(entry: Entry[bytes]) -> list[Request | str]:
    return decode_requests(entry.commands) if isinstance(entry, Commands) else []
