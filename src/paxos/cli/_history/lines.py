"""Writes a call of the history as text, or as JSON."""

from datetime import UTC, datetime, timedelta
from typing import Final

from paxos._printable import one_line
from paxos._wire.history import SlotHistory
from paxos.cli._history.calls import LoggedCall
from paxos.cli._shell.output import encode_json
from paxos.state_machine._calls.sessions import CallerName

_EPOCH: Final = datetime.fromtimestamp(0, UTC)

_NOTES: Final = {"failed": " (failed)", "unknown": " (unconfirmed)"}


def time_of(slot: SlotHistory) -> datetime | None:
    """Return when the leader has proposed a slot, if the log says so."""
    return _EPOCH + timedelta(milliseconds=slot.unix_time) if slot.unix_time else None


def time_text(slot: SlotHistory) -> str:
    """Return that time as a node's log would show it: in the local zone."""
    time = time_of(slot)
    return "unknown time" if time is None else f"{time.astimezone():%Y-%m-%d %H:%M:%S}"


def as_text(slot: SlotHistory, call: LoggedCall) -> list[str]:
    """Return a line for each change. Each has the whole call, so that `grep` can pick any."""
    name = (call.name or "unknown command") + _NOTES.get(call.outcome, "")
    head = f"{time_text(slot)}  slot {slot.slot}  {name}  by {_who(call)}"
    texts = [change.text for change in call.changes] or ["no changes"]
    return [one_line(f"{head}  {text}") for text in texts]


def as_json(slot: SlotHistory, number: int, call: LoggedCall) -> str:
    """Return one line for a call."""
    time = time_of(slot)
    return encode_json(
        {
            "slot": slot.slot,
            "index": number,
            "time": None if time is None else time.isoformat(timespec="milliseconds"),
            "command": call.name or None,
            "caller": None if call.caller is None else _caller_fields(call.caller),
            "timer": call.timer or None,
            "outcome": call.outcome,
            "changes": [change.fields for change in call.changes],
        }
    )


def _caller_fields(caller: CallerName) -> dict[str, object]:
    return {"name": caller.name or None, "host": caller.host or None, "pid": caller.pid or None}


def _who(call: LoggedCall) -> str:
    if call.timer:
        return f"the timer {call.timer}"
    if call.is_own:
        return "the cluster"
    return "an unknown caller" if call.caller is None else str(call.caller)
