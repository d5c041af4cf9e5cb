"""What a reader types stays as typed, or is refused with the reason."""

import json
import re

from paxos.errors import MisuseError
from paxos.proof.scenario.syntax import MAX_VALUE_BYTES, parse_value, split_words, text_of_value

MAX_QUESTION = 200
"""The length limit of an exercise's question (characters)."""

DAMAGED = "\ufffd"
"""What the page's script sends in place of half a character."""

JOINERS = "\u200c\u200d"
"""Invisible, but a part of Persian words and of emoji."""

_ONE_WORD = "A key is one word: use only letters, digits and _ . / + - in it."
_SEVERAL_WORDS = 'The value has several words: put it in double quotes, as in "green tea".'
_INNER_QUOTE = r'A quote inside a value needs a backslash: type it like "say \"hi\"".'
_QUOTED_KEY = re.compile(r'ask \S+ \S+ "')
_QUOTED = re.compile(r'"(?:[^"\\]|\\.)*"')
_QUOTED_WORD = re.compile(rf'[^"]*{_QUOTED.pattern}')
_ESCAPES = re.compile(r"\\\\|(?:\\u[0-9a-f]{4})+")
"""An escaped backslash is matched too, because the `u` after it starts no escape."""


def check_text(text: str, what: str) -> None:
    """Raise `MisuseError` unless the page and its picture can show a text as it is."""
    if not text:
        raise MisuseError(f"The {what} is empty: type a word or two.")
    for character in text:
        if character.isspace() and character != " ":
            raise MisuseError(f"The {what} has an unusual space: type a plain one instead.")
        if character == DAMAGED or not _can_show(character):
            code = f"U+{ord(character):04X}"
            raise MisuseError(f"The {what} has a character that cannot be shown: remove {code}.")
    if text != " ".join(text.split()):
        raise MisuseError(f"The {what} has a space that would not show: remove the extra spaces.")


def _can_show(text: str) -> bool:
    return all(character.isprintable() or character in JOINERS for character in text)


def value_of(field: str) -> str:
    """Return the contents of a field as a word of a command."""
    value = field.strip()
    check_text(value, "value")
    return text_of_value(value)


def write_of(field: str) -> str:
    """Return a field that holds `KEY = VALUE` as two words of a command."""
    before, equals, value = field.partition("=")
    if not equals:
        raise MisuseError("A write has a key, an equals sign and a value: type tea = hot.")
    key = before.strip()
    check_text(key, "key")
    if text_of_value(key) != key:  # a scenario cannot quote a key
        raise MisuseError(_ONE_WORD)
    if len(key.encode()) > MAX_VALUE_BYTES:
        raise MisuseError(f"The key is too long: use at most {MAX_VALUE_BYTES} bytes.")
    return f"{key} {value_of(value)}"


def command_of(field: str) -> str:
    """Return the command in a field, if its values can be shown."""
    words = split_words(field)
    if not words:
        raise MisuseError("The command is empty: type one, such as crash A.")
    line = " ".join(words)
    if _QUOTED_KEY.match(line):
        raise MisuseError(_ONE_WORD)
    if any('"' in word and not _QUOTED_WORD.fullmatch(word) for word in words):
        raise MisuseError(_INNER_QUOTE)
    match words:
        case ["ask", _, _, _, _, "in", _, _, _]:  # the last words name a session
            pass
        case ["ask", _, "put" | "append", _, _, _, *_]:
            raise MisuseError(_SEVERAL_WORDS)  # a scenario would ignore all but the first
        case _:
            pass
    for quoted in _QUOTED.findall(line):
        check_text(parse_value(quoted), "value")
    check_text(line, "command")
    return line


def question_of(field: str) -> str:
    """Return the question of an exercise, which may be empty."""
    question = " ".join(field.split())  # in prose, the number of spaces means nothing
    if len(question) > MAX_QUESTION:
        raise MisuseError(f"The question is too long: use at most {MAX_QUESTION} characters.")
    if question:
        check_text(question, "question")
    return question


def readable(line: str) -> str:
    """Decode the Unicode escapes in a line of a scenario. It stays a valid line."""

    def decoded(escapes: re.Match[str]) -> str:
        text: str = json.loads(f'"{escapes[0]}"')
        return text if _can_show(text) and not text.isascii() else escapes[0]

    return _ESCAPES.sub(decoded, line)
