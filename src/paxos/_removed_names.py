"""Refuses a class that overrides a member under a name that the library no longer calls."""

from collections.abc import Mapping

from paxos.errors import MisuseError


def refuse_removed_names(cls: type, replacements: Mapping[str, str]) -> None:
    """Raise `MisuseError` if the class has one of these members, whose behavior would be lost."""
    for removed, current in replacements.items():
        if hasattr(cls, removed):
            raise MisuseError(
                f"{cls.__qualname__} defines `{removed}`, which the library no longer uses: "
                f"rename it to `{current}`"
            )
