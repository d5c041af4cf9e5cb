"""Collects what a node has yet to add to its record of results."""

from paxos._engine.divergence.findings import Difference
from paxos._engine.divergence.record import Code, Page, Result, RunRecord, Sample


class UnsavedRecord:
    """The next page, and the results of a replay that are held back while their difference lasts.

    Until then, going back to the old code matches the first results again.
    """

    def __init__(self) -> None:
        self._page = Page()
        self._corrections = Page()
        self._needs_sync = False

    @property
    def first_correction(self) -> int | None:
        """The first slot whose replay has had another result."""
        return min(self._corrections.results, default=None)

    def add_result(self, slot: int, result: Result, effects: int | None) -> None:
        """Add the first result of an entry."""
        self._page.results[slot] = result
        if effects is not None:
            self._page.effects[slot] = effects

    def add_crash(self, slot: int) -> None:
        """Note that a command has failed with a bug in the first run of this slot."""
        self._page.crashes.add(slot)

    def require_sync(self) -> None:
        """Have the next page synced."""
        self._needs_sync = True

    def add_state(self, sample: Sample) -> None:
        """Replace the sample of the state."""
        self._page.state = sample

    def add_stop_state(self, sample: Sample) -> None:
        """Replace the sample of a large state."""
        self._page.stop_state = sample

    def add_stop(self, stopped_below: int) -> None:
        """Make the next page the last one of a clean stop."""
        self._page.stopped_below = stopped_below

    def forget_samples(self, applied_below: int) -> None:
        """Override the recorded samples with empty ones."""
        self._page.state = Sample(applied_below, {})
        self._page.stop_state = self._page.state

    def hold_correction(
        self, slot: int, result: Result, effects: int | None, *, has_crashed: bool
    ) -> None:
        """Keep the result of a replay that differs, until `accept_corrections`."""
        self._corrections.results[slot] = result
        if has_crashed:
            self._corrections.crashes.add(slot)
        if effects is not None:
            self._corrections.effects[slot] = effects

    def accept_corrections(self) -> None:
        """Let the results of the replay replace the first ones."""
        self._page.results.update(self._corrections.results)
        self._page.effects.update(self._corrections.effects)
        self._page.crashes.update(self._corrections.crashes)
        self._corrections = Page()

    def take(
        self, code: Code | None, difference: Difference | None, unchecked: Difference | None
    ) -> RunRecord:
        """Return the page, with what every page repeats, and start the next one."""
        page = self._page
        page.difference = difference
        page.unchecked = unchecked
        record = RunRecord(code, page, self._needs_sync)
        self._page = Page()
        self._needs_sync = False
        return record
