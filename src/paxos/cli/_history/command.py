"""`paxos history`: prints the calls that have changed something, oldest first."""

import argparse
import asyncio
from typing import Final

from paxos._wire.history import HistoryPage, SlotHistory
from paxos.cli._cluster.requests import read_log_cluster
from paxos.cli._history.calls import CallReader, EarlierPartsError, LoggedCall
from paxos.cli._history.lines import as_json, as_text, time_of, time_text
from paxos.cli._history.pages import POLL_INTERVAL, Pages, TrimmedError
from paxos.cli._shell.output import OK, Answer, Output, write_line
from paxos.cli._shell.values import utf8
from paxos.errors import MisuseError
from paxos.runtime import Cluster, LogClient, OverloadedError, UnreachableError
from paxos.state_machine._operator.outline import outline_of

FIRST_LOOK_BACK: Final = 16
"""How many earlier slots are searched for the start of a record. This doubles with each try."""


class _OutputClosedError(Exception):
    """Nobody reads the output any more, as after `head`."""


def history(options: argparse.Namespace, _out: Output) -> Answer:
    """Print the history, and with `--follow` all further calls."""
    for word in options.path:
        utf8("PATH", word)
    if options.follow and options.until is not None:
        raise MisuseError("--follow has no end: give either --follow or --until")
    try:
        asyncio.run(_print_history(read_log_cluster(options), options))
    except _OutputClosedError:
        pass
    except KeyboardInterrupt:
        if not options.follow:
            raise
    return OK, None


async def _print_history(cluster: Cluster, options: argparse.Namespace) -> None:
    async with LogClient(cluster) as client:
        pages = Pages(client, cluster, options.timeout)
        end = await pages.end()
        first_kept = await pages.first_kept()
        if options.from_slot is not None and options.from_slot > end:
            raise MisuseError(
                f"the log ends before slot {end}, so slot {options.from_slot} is from another "
                "cluster: check --from-slot"
            )
        printer = _Printer(pages, options, first_kept)
        await printer.print_until(end)
        if options.follow:
            await _follow(pages, printer)
        elif not printer.has_printed:
            _tell("no call matches" if options.all else "no change matches: --all shows more calls")


async def _follow(pages: Pages, printer: _Printer) -> None:
    is_reachable = True
    while True:
        await asyncio.sleep(POLL_INTERVAL)
        try:
            await printer.print_until(await pages.end())
        except (UnreachableError, OverloadedError) as error:
            if is_reachable:
                _tell(f"waiting for the cluster, to go on at slot {printer.slot}: {error}")
            is_reachable = False
        else:
            is_reachable = True


def _tell(text: str) -> None:
    Output(stderr=True, keeps_newlines=False).print(f"paxos: {text}")


class _Printer:
    """Prints each slot once, and as a whole."""

    def __init__(self, pages: Pages, options: argparse.Namespace, first_kept: int) -> None:
        self.slot: int = first_kept if options.from_slot is None else options.from_slot
        """The next one to print."""

        self.has_printed = False
        self._pages = pages
        self._options = options
        self._reader = CallReader(options.path)
        self._is_at_start = options.from_slot is None
        """Whether it has yet to say how far the history reaches."""

    async def print_until(self, end: int) -> None:
        """Print the slots below this one, and perhaps some more."""
        while self.slot < end:
            try:
                async for page in self._pages.between(self.slot, end):
                    self._print_page(page)
            except EarlierPartsError:
                await self._look_back()

    def _print_page(self, page: HistoryPage) -> None:
        outline = outline_of(page.schema)
        lines: list[str] = []
        try:
            for slot in page.slots:
                self.slot = slot.slot
                calls = [*self._reader.read(slot, outline)]
                self._tell_reach(slot, page.first_kept)
                if self._is_in_period(slot):
                    lines += self._lines_of(slot, calls)
            self.slot = page.end
        finally:
            self.has_printed |= bool(lines)
            if lines and not write_line("\n".join(lines), keep="\n"):
                raise _OutputClosedError

    def _tell_reach(self, slot: SlotHistory, first_kept: int) -> None:
        if not self._is_at_start:
            return
        self._is_at_start = False
        if not first_kept:
            _tell("the history reaches back to the start of the cluster")
            return
        _tell(
            f"the history reaches back to slot {slot.slot} ({time_text(slot)}). To keep more, "
            "raise history_bytes under [limits] in cluster.toml"
        )

    def _is_in_period(self, slot: SlotHistory) -> bool:
        """A slot without a time is older than all that have one."""
        time = time_of(slot)
        since = self._options.since
        until = self._options.until
        if time is None:
            return since is None
        return (since is None or since <= time) and (until is None or time <= until)

    def _lines_of(self, slot: SlotHistory, calls: list[tuple[int, LoggedCall]]) -> list[str]:
        lines: list[str] = []
        for number, call in calls:
            if self._is_wanted(call):
                lines += (
                    [as_json(slot, number, call)] if self._options.json else as_text(slot, call)
                )
        return lines

    def _is_wanted(self, call: LoggedCall) -> bool:
        options = self._options
        if options.commands and call.name not in options.commands:
            return False
        if options.all:
            return bool(call.changes) or not options.path
        return bool(call.changes) and call.is_change

    async def _look_back(self) -> None:
        """Find the first parts of a record that ends in the next slot."""
        first_kept = await self._pages.first_kept()
        distance = FIRST_LOOK_BACK
        while True:
            start = max(first_kept, self.slot - distance)
            reader = CallReader(self._options.path)
            async for page in self._pages.between(start, self.slot):
                for slot in page.slots:
                    if slot.slot < self.slot:
                        reader.skip(slot)
            if reader.has_seen_record:
                self._reader = reader  # only now, because an outage may interrupt the search
                return
            if start == first_kept:
                break
            distance *= 2
        if self._options.from_slot is not None:
            raise TrimmedError(self.slot, self.slot + 1)
        self._is_at_start = True  # the log has lost the first parts, so the history begins later
        self.slot += 1
