"""Labels the shaded bands of a picture, so that every ballot is named. Sizes are in pixels."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from paxos.messages import ProposalID

_GAP = 2


class Band(NamedTuple):
    """Consecutive steps that belong to the same phase of the same ballot."""

    ballot: ProposalID
    phase: int
    first_step: int
    left: float
    right: float

    @property
    def width(self) -> float:
        """The distance between its edges."""
        return self.right - self.left


class Label(NamedTuple):
    """The text above a band."""

    text: str
    center: float
    width: float

    def overlaps(self, other: Label) -> bool:
        """Whether the two texts would touch."""
        return abs(self.center - other.center) < (self.width + other.width) / 2


def label_bands(
    bands: Sequence[Band], picture_width: float, width_of: Callable[[str], float]
) -> dict[Band, Label]:
    """Label the first band of each ballot, and then any remaining band that has room."""
    preferred = {band: _longest_label(band, width_of) for band in bands}
    first_bands: dict[ProposalID, Band] = {}
    for band in bands:
        first_bands.setdefault(band.ballot, band)

    # A name may be wider than its band. It then pushes the names before it to the left.
    labels: dict[Band, Label] = {}
    right_limit = picture_width
    for band in reversed(first_bands.values()):
        label = preferred[band]
        right = min(label.center + label.width / 2, right_limit)
        if right < label.width:
            break  # the picture is narrower than the names of its ballots
        labels[band] = label._replace(center=right - label.width / 2)
        right_limit = right - label.width - _GAP

    for band, label in preferred.items():
        overlaps = any(label.overlaps(other) for other in labels.values())
        if label.width <= band.width and not overlaps:
            labels.setdefault(band, label)
    return labels


def _longest_label(band: Band, width_of: Callable[[str], float]) -> Label:
    """Return the longest label that fits the band, or else just the name of its ballot."""
    texts = f"{band.ballot} \u00b7 phase {band.phase}", f"{band.ballot} P{band.phase}"
    text = next((text for text in texts if width_of(text) <= band.width), str(band.ballot))
    return Label(text, center=(band.left + band.right) / 2, width=width_of(text))
