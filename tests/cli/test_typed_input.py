"""Every option and variable, against the ways that people type it."""

import argparse
import io
import os
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from importlib import import_module
from typing import Any

import pytest

from cli.test_locks import PAXOS, url
from paxos import MisuseError, blocking
from paxos.cli import main
from paxos.cli._arguments import program
from paxos.cli._shell.argument_types import gibibytes, moment
from paxos.cli._shell.values import MAX_INPUT_BYTES, parse_json
from paxos.runtime import Address, find_cluster
from support.command_line import told_error

__all__ = ["url"]


def options_of(parser):
    """Yield each argument of each command."""
    if parser.arguments_module is not None:
        import_module(parser.arguments_module).add_arguments(parser)
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for command in action.choices.values():
                yield from options_of(command)
        else:
            yield action


OPTIONS = list(options_of(program()))
DURATIONS = [it for it in OPTIONS if it.metavar in {"SECONDS", "S", "TIME", "PERIOD"}]
ODD = [
    "",
    " ",
    "-",
    "-1",
    "1,5",
    "5 min",
    "1M",
    "nan",
    "inf",
    '"5"',
    "5\r",
    "$X",
    "\u0665",
    "\udcff",
]


def test_all_duration_options_accept_the_same_formats():
    assert len(DURATIONS) > 15
    for option in DURATIONS:
        for text in ("90", "90.0", "9e1", "90s", "1.5m", "1m30s", "90000ms", ".025h"):
            assert option.type(text) == pytest.approx(90), (option.dest, text)
        for text in ("", "1,5", "1M", "5 min", "1y", "1m30", "1:30", "s", "nan", "inf", '"5"'):
            with pytest.raises(argparse.ArgumentTypeError, match="is not a duration"):
                option.type(text)
        with pytest.raises(argparse.ArgumentTypeError):
            option.type("-1")


def test_a_point_in_time_is_a_date_or_a_duration_before_now():
    assert moment("2027-01-09 18:00+01:00") == datetime(2027, 1, 9, 17, tzinfo=UTC)
    for text in ("90s", "1.5m", "1m30s", "90000ms", ".025h"):
        before = datetime.now(UTC)
        assert before <= moment(text) + timedelta(seconds=90) <= datetime.now(UTC)


def test_a_bare_number_is_no_point_in_time():
    """It could be a year, a slot or a Unix time."""
    for text in ("90", "2027", "1799517600"):
        with pytest.raises(argparse.ArgumentTypeError, match="is not a time"):
            moment(text)


def test_every_option_accepts_unusual_text_or_gives_a_usage_error():
    for option in OPTIONS:
        for text in ODD if option.type else ():
            try:
                value = option.type(text)
            except argparse.ArgumentTypeError, ValueError:
                continue
            if isinstance(value, int | float):
                assert value == float(text), (option.dest, text)


def test_a_size_needs_an_unambiguous_unit():
    assert [gibibytes(text) for text in ("0.5", "512MiB", "0.5 GiB")] == [0.5] * 3
    assert gibibytes("1GB") == 10**9 / 2**30
    for text in ("2G", "512m", "2gb", "1,5", "0", "0MiB", "-1", "inf", ""):
        with pytest.raises(argparse.ArgumentTypeError):
            gibibytes(text)


MISTYPED = [
    *('{"a": 7,}', "{'a': 7}", '{"a": 7', "{a: 7}", "'{\"a\": 7}'", '\ufeff{"a": 7}', " {a}\n"),
    *(
        "[1, 2,]",
        "[a, b]",
        "[1],",
        "[1], [2]",
        "[[1], 2",
        '["a"] x',
        '"text',
        "'text'",
        "\u201ctext\u201d",
    ),
]
WORDS = ["True", "FALSE", "none", "NULL", "NaN", "INF", "-Infinity", ".5", "5.", "+1.5", "1_000"]


@pytest.mark.parametrize("text", WORDS)
def test_a_word_that_resembles_json_is_a_string_with_a_warning(text, capsys):
    assert parse_json("VALUE", text, Any, "Any") == text
    assert "is treated as a string" in capsys.readouterr().err


@pytest.mark.parametrize("text", MISTYPED)
def test_invalid_json_is_treated_as_a_string_only_if_unambiguous(text):
    with pytest.raises(MisuseError, match=r"looks like .* double quotes"):
        parse_json("VALUE", text, Any, "Any")
    assert parse_json("VALUE", text, str, "str") == text


@pytest.mark.parametrize("text", ["tea", "", "1.2.3", "007", "+4930123", "80,443", "it's", "a{b}"])
def test_plain_text_needs_no_quotes(text):
    assert parse_json("VALUE", text, Any, "Any") == text


@pytest.mark.parametrize("text", ["[INFO] ready", "[::1]:7000", "{name} has joined", "{0}px"])
def test_text_that_begins_with_a_word_in_brackets_needs_no_quotes(text):
    assert parse_json("VALUE", text, Any, "Any") == text


def test_a_number_beyond_the_range_of_a_decimal_is_refused():
    with pytest.raises(MisuseError):
        parse_json("VALUE", "1e" + "9" * 30, Decimal | float, "it")


def test_a_union_is_ambiguous_only_for_its_own_kinds(capsys):
    assert parse_json("VALUE", "None", str | list[int], "it") == "None"
    assert not capsys.readouterr().err
    with pytest.raises(MisuseError, match="looks like"):
        parse_json("VALUE", '["a"]', str | list[int], "it")
    for text, expected in (("None", str | None), ("1.5", int | str)):
        assert parse_json("VALUE", text, expected, "it") == text
        assert "looks like" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ('"paxos://a:1/shop"', "quotes"),
        ("'cluster.toml'", "quotes"),
        ("\u201cpaxos://a:1/shop\u201d", "quotes"),
        ('paxos://a:1/shop"', "quotes"),
        ("cluster.toml\r", "carriage return"),
        ("cluster.toml ", "whitespace"),
        ("\ufeffpaxos://a:1/shop", "invisible"),
        ("paxos://a:1/shop # production", "comment"),
        ("paxos://${HOST}:1/shop", "variable"),
        ("$HOME/cluster.toml", "variable"),
        ("~/cluster.toml", "~ was not expanded"),
        ("http://a:1/shop", "begin with paxos://"),
        ("paxos:/a:1/shop", "begin with paxos://"),
        ("paxos://a:1,paxos://b:1/shop", "only the first"),
        ("paxos://a:1/shop,b:1/shop", "comes once"),
        ("paxos://a:1", "name of the cluster is missing"),
        ("paxos://a:1/", "name of the cluster is missing"),
        ("paxos:///shop", "addresses are missing"),
        ("paxos://a/shop", "port is missing"),
        ("paxos://a,b:1/shop", "port is missing"),
        ("paxos://:1/shop", "host is missing"),
        ("paxos://a:1,/shop", "empty"),
        ("paxos://a:1, b:1/shop", "whitespace"),
        ("paxos://a:1;b:1/shop", "separator"),
        ("paxos://me:secret@a:1/shop", "does not belong in a URL"),
        ("paxos://::1:7000/shop", "brackets"),
    ],
)
def test_a_mistyped_cluster_is_refused_with_its_cause(text, cause, monkeypatch):
    monkeypatch.setenv("PAXOS_CLUSTER", text)
    with pytest.raises(MisuseError, match=cause):
        find_cluster()
    with pytest.raises(MisuseError, match=cause):
        find_cluster(text)


def test_an_address_with_a_scheme_is_refused_with_its_cause():
    with pytest.raises(MisuseError, match="no scheme"):
        Address.written("http://a:7000")


SET = "objects", "set", "--type", "dict[str,str]", "config", "page"


def pipe_in(monkeypatch, data):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))


def test_a_dash_is_standard_input_unless_it_follows_the_separator(url, monkeypatch):
    with blocking.connect(url) as cluster:
        config = cluster.dict[str, str]("config")
        pipe_in(monkeypatch, b"<p>\r\n")
        assert main([*SET, "--", "-"]) == 0
        assert config.get("page") == "-"
        assert main([*SET, "-"]) == 0
        assert config.get("page") == "<p>\r\n"


@pytest.mark.parametrize("words", [SET, ("put", "page"), ("decide",)])
@pytest.mark.parametrize(("size", "cause"), [(0, "empty"), (MAX_INPUT_BYTES + 1, "more than")])
def test_unusable_standard_input_is_refused_before_connecting(
    words, size, cause, monkeypatch, capsys
):
    monkeypatch.setenv("PAXOS_CLUSTER", "paxos://127.0.0.1:1/shop")
    pipe_in(monkeypatch, bytes(size))
    assert main([*words, "-", "--json"]) == 1
    assert cause in told_error(capsys)


@pytest.mark.long
@pytest.mark.usefixtures("url")
def test_a_backup_through_a_link_to_standard_output_is_intact(tmp_path):
    (tmp_path / "link").symlink_to("/dev/fd/1")
    command = *PAXOS, "backup", tmp_path / "link"
    piped = subprocess.run(command, capture_output=True, timeout=60, check=True)
    (tmp_path / "received").write_bytes(piped.stdout)
    assert main(["inspect", os.fspath(tmp_path / "received")]) == 0
