"""Collects what a node has yet to add to its file of results."""

from paxos._engine.divergence.findings import Difference
from paxos._engine.divergence.first_run import Code, FirstRun, Page, Result, Sample


class UnsavedResults:
    """The next page, and the results of a replay that are held back while their difference lasts.

    Until then, going back to the old code matches the first results again.
    """

    def __init__(self) -> None:
        self._page = Page()
        self._corrections = Page()

    @property
    def first_correction(self) -> int | None:
        """The first slot whose replay has had another result."""
        return min(self._corrections.results, default=None)

    def add_result(self, slot: int, result: Result, effects: int | None) -> None:
        """Add the first result of an entry."""
        self._page.results[slot] = result
        if effects is not None:
            self._page.effects[slot] = effects

    def add_state(self, sample: Sample) -> None:
        """Replace the sample of the state."""
        self._page.state = sample

    def add_stop_state(self, sample: Sample) -> None:
        """Replace the sample of a large state."""
        self._page.stop_state = sample

    def forget_samples(self, applied_below: int) -> None:
        """Override the recorded samples with empty ones."""
        self._page.state = Sample(applied_below, {})
        self._page.stop_state = self._page.state

    def hold_correction(self, slot: int, result: Result, effects: int | None) -> None:
        """Keep the result of a replay that differs, until `accept_corrections`."""
        self._corrections.results[slot] = result
        if effects is not None:
            self._corrections.effects[slot] = effects

    def accept_corrections(self) -> None:
        """Let the results of the replay replace the first ones."""
        self._page.results.update(self._corrections.results)
        self._page.effects.update(self._corrections.effects)
        self._corrections = Page()

    def take(self, code: Code | None, difference: Difference | None) -> FirstRun:
        """Return the page, with what every page repeats, and start the next one."""
        page = self._page
        page.difference = difference
        self._page = Page()
        return FirstRun(code, page)
