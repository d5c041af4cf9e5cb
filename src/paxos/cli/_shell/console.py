"""The console behind `Output`."""

from collections.abc import Iterable

from rich.console import Console, ConsoleOptions, RenderableType
from rich.segment import Segment

from paxos._printable import printable
from paxos.cli._shell.terminal import discard_output

WIDTH_IN_A_PIPE = 80
"""The line width of tables and prose when the output is not a terminal."""


class PlainConsole(Console):
    """A console without markup, emoji codes or highlighting. It escapes control characters."""

    def __init__(self, *, stderr: bool, quiet: bool) -> None:
        super().__init__(
            stderr=stderr, quiet=quiet, soft_wrap=True, highlight=False, markup=False, emoji=False
        )
        if not self.is_terminal:
            self.width = WIDTH_IN_A_PIPE

    def render(
        self, renderable: RenderableType, options: ConsoleOptions | None = None
    ) -> Iterable[Segment]:
        """Escape control characters. All printed output passes through here."""
        for segment in super().render(renderable, options):
            yield segment if segment.control else Segment(printable(segment.text), segment.style)

    def on_broken_pipe(self) -> None:
        """Discard further output: a closed pipe must not stop a node."""
        discard_output()
        self.quiet = True
