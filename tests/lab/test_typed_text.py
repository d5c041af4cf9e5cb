"""What a reader types stays as typed, or is refused with the reason."""

from __future__ import annotations

import re
from collections.abc import Iterator
from html import unescape
from random import Random, randrange
from urllib.parse import unquote

import pytest

from lab.reader import Reader
from paxos.proof.scenario.syntax import parse_value, split_words

PIECES = (
    *("said yes", "voted for", "Please vote for x.", "own yes", "for slot", "VALUE", "KEY", "()"),
    *("\\u0041", "\\ud800", "\\", '"', "'", "<b>", "&amp;", "=", " = ", ".", "....", "#", "{0}"),
    *("a", "a ", "in", "stale", "members", "thé", "ß", "Éa", "🍵", "茶", " ", "  ", "\t", "\u202e"),
    *(" breaks=x", "----", "%20", "\\1", ""),
)


def texts(count: int) -> Iterator[str]:
    """Yield each piece, and then random mixtures that no caption has to abbreviate."""
    seed = randrange(1 << 32)
    print(f"seed {seed}")  # noqa: T201 - pytest shows it if the test fails
    random = Random(seed)
    yield from PIECES
    for _ in range(count):
        yield "".join(random.choices(PIECES, k=random.randint(2, 3)))[:20]


def is_refused(reader: Reader, link: str) -> bool:
    if not reader.state.get("is_trouble"):
        return False
    assert reader.link == link
    assert re.match(r"(The|A) (value|key|write|question) .*: \w+", reader.hint), reader.hint
    return True


def titles(markup: str) -> list[str]:
    return [unescape(title) for title in re.findall(r"<title>(.*?)</title>", markup)]


@pytest.mark.long
@pytest.mark.parametrize("switch", ["look", "terms"])
def test_a_value_stays_as_typed(switch: str) -> None:
    for text in texts(60):
        reader = Reader().do(switch).do("lesson 2").do("propose B", text)
        value = text.strip()
        if is_refused(reader, "#lesson-3"):
            assert not (value and value.isprintable() and "  " not in value), text
            continue
        assert reader.headline.startswith(f"B wants {value}. So it"), text
        (step,) = re.findall(r">(propose B .*?)</button>", reader.html)
        assert parse_value(split_words(unescape(step))[2]) == value
        assert "\\" in value or "\\u" not in step
        reader.do("act deliver B>C prepare 2.B").do("act deliver C>B promise 2.B nothing")
        assert value in reader.headline
        again = Reader().do(switch).do("link", reader.link).do("open picture")
        assert again.headline == reader.headline
        (file,) = re.findall(r'href="data:image/svg\+xml,(.*?)"', again.html)
        heading, *labels = titles(unquote(file))
        assert heading == reader.headline
        assert any(label.endswith(f" {value}") for label in labels), text


@pytest.mark.long
@pytest.mark.parametrize("switch", ["look", "terms"])
def test_a_write_stays_as_typed(switch: str) -> None:
    for text in texts(15):
        for key, value in (("k", text), (text.replace("=", ""), "v")):
            reader = Reader().do(switch).do("start log").do("write A", f"{key} = {value}")
            if is_refused(reader, "#log"):
                continue
            write = f"{key.strip()} = {value.strip()}"
            assert f"write {write}" in reader.headline
            reader.do("play").do("go 999")
            assert f"data: {write}</p>" in unescape(Reader().do("link", reader.link).html)
            assert f">{write.replace(' = ', ' ', 1)[:14]}" in unescape(reader.html)  # its slot
            reader.click("Read").do("play").do("go 999")
            assert f"“{value.strip()}”" in titles(reader.html)


@pytest.mark.long
def test_a_question_stays_as_typed() -> None:
    for text in texts(40):
        teacher = Reader().do("lesson 2").do("open share").do("share", text)
        if not is_refused(teacher, "#lesson-3") and text.strip():
            student = Reader().do("link", teacher.copy.split()[-1])
            assert f"anyway. {' '.join(text.split())}</h2>" in unescape(student.html)


@pytest.mark.parametrize(
    ("action", "text", "reason"),
    [
        ("write A", "my drink = tea", "A key is one word"),
        ("write A", "k =", "The value is empty"),
        ("write A", "= v", "The key is empty"),
        ("write A", "tea", "an equals sign"),
        ("write A", "k" * 2000 + " = v", "The key is too long"),
        ("type", 'ask A put k ""', "The value is empty"),
        ("type", 'ask A put k "a\\nb"', "an unusual space"),
        ("type", 'ask A put k "\\ud800"', "lone surrogate"),
        ("type", " ", "The command is empty"),
        ("share", "?" * 201, "at most 200 characters"),
    ],
)
def test_a_refusal_gives_its_reason(action: str, text: str, reason: str) -> None:
    reader = Reader().do("start log").do(action, text)
    assert reason in reader.hint
    assert reader.link == "#log"


def test_a_violation_quotes_values_as_typed() -> None:
    reader = Reader().do("without quorum-of-votes").do("propose A", "it's a\\b")
    reader.click("May I").click("Yes.").do("go 99")
    assert reader.headline.startswith("A believes that 'it's a\\b' is chosen")


@pytest.mark.parametrize("value", ["come in", "hot in the pot"])
def test_a_value_with_the_word_in_needs_quotes_too(value: str) -> None:
    assert "double quotes" in Reader().do("link", "log").do("type", f"ask A put tea {value}").hint
