"""Builds HTML and SVG: `el("p", "1 < 2", cls="hint")`. All text is escaped."""

from collections.abc import Iterable, Mapping
from functools import cache
from html import escape
from typing import TypeAlias, Union

VOID = frozenset({"input", "br"})
"""Elements without contents."""


class Html(str):
    """Markup, which is not escaped again."""

    __slots__ = ()


Child: TypeAlias = Union[str, int, "Iterable[Child]", None]
"""Text, markup, several of them, or nothing."""


Attribute: TypeAlias = str | float | bool | None


def el(name: str, /, *children: Child, cls: str = "", **attributes: Attribute) -> Html:
    """Return an element. An attribute that is None or False is left out; True needs no value.

    `data_do="..."` writes the attribute `data-do`, and `cls` the class.
    """
    pairs = f' class="{escape(cls)}"' if cls else ""
    for key, value in attributes.items():
        if value is True:
            pairs += _attribute(key)
        elif value is not None and value is not False:
            pairs += f'{_attribute(key)}="{_text(value)}"'
    return Html(f"<{name}{pairs}>" + ("" if name in VOID else f"{join(children)}</{name}>"))


def button(content: Child, action: str, /, cls: str = "", **attributes: Attribute) -> Html:
    """Return a button that sends an action when it is clicked: see `play.Page`."""
    return el("button", content, cls=cls, data_do=action, **attributes)


def buttons(actions: Mapping[str, str]) -> list[Html]:
    """Return a button for each text and action."""
    return [button(text, action) for text, action in actions.items()]


def classes(*names: str, **switches: bool) -> str:
    """Join CSS classes: the names, and each switch that is true. `with_task` means `with-task`."""
    enabled = [name.replace("_", "-") for name, is_on in switches.items() if is_on]
    return " ".join([*names, *enabled])


@cache
def _attribute(key: str) -> str:
    return f" {key.replace('_', '-')}"


def join(children: Iterable[Child]) -> Html:
    """Return these parts as one piece of markup."""
    return Html("".join(map(_markup, children)))


def _markup(child: Child) -> str:
    match child:
        case Html():
            return child
        case str():
            return escape(child)
        case int():
            return "" if child is False else str(child)
        case None:
            return ""
        case _:
            return join(child)


def _text(value: str | float) -> str:
    return f"{round(value, 1):g}" if isinstance(value, float) else escape(str(value))
