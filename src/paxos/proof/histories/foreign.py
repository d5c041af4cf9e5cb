"""Reads events written by other tools: a JSON array, multiline JSON, or EDN.

Jepsen and Knossos write EDN, Clojure's data notation. It differs from JSON in a few ways: `:ok` is
a keyword, `nil` is null, commas are whitespace, `;` starts a comment, and `#name` tags a value with
a type.
"""

import json
import re
from collections.abc import Iterator

SKIPPED = r'[\s,]|;.*|#[^\s{\[("]*'
BETWEEN = re.compile(rf"(?:{SKIPPED}|[\[\]()])*")
IS_EDN = re.compile(r"\{\s*:")
TOKEN = re.compile(rf'(?:{SKIPPED})*("(?:[^"\\]|\\.)*"|[{{}}\[\]()]|[^\s,{{}}\[\]()"]+)')


def read_objects(text: str) -> Iterator[tuple[int, object]]:
    """Yield the zero-based line number and value of each object, whether or not it is in an array.

    Raises:
        ValueError: The text is neither JSON nor EDN.
        RecursionError: The text is nested too deeply.
    """
    read_json = json.JSONDecoder().raw_decode
    line_number = 0
    offset = 0
    while True:
        # Skip whitespace, commas, comments, tags, and the brackets of an enclosing array.
        separators = BETWEEN.match(text, offset)
        start = offset if separators is None else separators.end()
        if start == len(text):
            return
        line_number += text.count("\n", offset, start)
        # An EDN map starts with a keyword, as in `{:type`.
        read = _read_edn if IS_EDN.match(text, start) else read_json
        value, offset = read(text, start)
        yield line_number, value
        line_number += text.count("\n", start, offset)


def _read_edn(text: str, start: int) -> tuple[object, int]:
    """Return the map or list at `start`, and the offset of its end."""
    items = list[object]()
    offset = start + 1  # skip the opening bracket
    while token := TOKEN.match(text, offset):
        word = token[1]  # the token without the whitespace and comments before it
        offset = token.end()
        if word == "}":  # the items of a map alternate between keys and values
            keys = map(str, items[::2])
            values = items[1::2]
            return dict(zip(keys, values, strict=False)), offset
        if word in ("]", ")"):
            return items, offset
        if word in ("{", "[", "("):
            item, offset = _read_edn(text, token.start(1))
        else:
            item = _read_word(word)
        items.append(item)
    raise json.JSONDecodeError("a bracket is not closed", text, start)


def _read_word(word: str) -> object:
    try:
        return None if word == "nil" else json.loads(word)
    except ValueError:
        return word.removeprefix(":")
