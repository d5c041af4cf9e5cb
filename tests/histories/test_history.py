"""The format of histories: what is read, what is refused, and that nothing else is ever raised."""

from __future__ import annotations

import json
from io import BytesIO
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos.proof.histories import history as module
from paxos.proof.histories.history import MAX_LINE_BYTES, Missing, Operation
from paxos.proof.verify import (
    Event,
    History,
    HistoryError,
    encode_history,
    history_of,
    read_history,
)

HEADER = {"format": "plain-paxos-history", "version": 1}


def read(*lines: Any) -> History:
    return read_history(BytesIO(b"".join(json.dumps(line).encode() + b"\n" for line in lines)))


def event(process: int | str, kind: str, **members: Any) -> dict[str, Any]:
    return {"process": process, "type": kind, **members}


CALL = event(1, "invoke", f="write", value=5)


def test_a_response_is_matched_to_its_process() -> None:
    history = read(
        CALL, event("b", "invoke", f="read", key="k"), event(1, "ok"), event("b", "ok", value=5)
    )
    assert history.operations == (
        Operation(1, "write", 5, Missing.NO_VALUE, 1, 3),
        Operation("b", "read", Missing.NO_VALUE, 5, 2, 4, "k"),
    )


def test_a_failed_operation_is_dropped() -> None:
    history = read(CALL, event(1, "fail"), CALL)
    assert history.failed == 1
    assert [each.invoked for each in history.operations] == [3]


@pytest.mark.parametrize("lines", [[CALL], [CALL, event(1, "info", error=["timeout"])]])
def test_an_unanswered_operation_has_an_unknown_outcome(lines: list[dict[str, Any]]) -> None:
    (operation,) = read(*lines).operations
    assert not operation.known
    assert operation.output is Missing.NO_ANSWER


def test_null_is_a_value() -> None:
    (operation,) = read(event(1, "invoke", f="read"), event(1, "ok", value=None)).operations
    assert operation.output is None


def test_the_first_line_may_name_the_format_and_blank_lines_are_skipped() -> None:
    assert read(HEADER, CALL) == read_history(BytesIO(b"\n" + json.dumps(CALL).encode()))


def test_a_path_is_accepted_and_a_byte_order_mark_is_skipped(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text(json.dumps(CALL), encoding="utf-8-sig")
    assert read_history(path) == read_history(str(path)) == read(CALL)


def test_annotation_fields_are_allowed() -> None:
    assert read(CALL | {"time": 1.5, "index": 0, "error": {"any": "thing"}}).operations


# As other tools write it.

WRITTEN = [CALL, event(1, "ok"), event(2, "invoke", f="read", value=None), event(2, "ok", value=5)]
IN_EDN = """; from Clojure
{:process 1, :type :invoke, :f :write, :value 5, :time 17}
#some.Event{:type :ok, :process 1}
{:process 2 :type :invoke :f :read :value nil}
{:process 2, :type :ok, :value 5}
"""


@pytest.mark.parametrize(
    ("content", "calls"),
    [
        (json.dumps(WRITTEN), [1, 3]),
        (json.dumps(WRITTEN, indent=2), [2, 12]),
        ("\n".join(json.dumps(each, indent=2) for each in WRITTEN), [1, 11]),
        (IN_EDN, [2, 4]),
        (f"[{IN_EDN}]", [2, 4]),
    ],
    ids=["array", "indented array", "indented objects", "EDN", "EDN vector"],
)
def test_other_formats_are_read_with_line_numbers(content: str, calls: list[int]) -> None:
    history = read_history(BytesIO(content.encode()))
    assert [each.invoked for each in history.operations] == calls
    assert [each.output for each in history.operations] == [Missing.NO_VALUE, 5]


@pytest.mark.long
def test_an_array_may_span_several_lines() -> None:
    calls = [event(i, "invoke", f="read") for i in range(30_000)]
    assert len(read(calls).operations) == len(calls)


def test_unknown_fields_are_ignored_and_named() -> None:
    history = read(CALL | {"node": "n1"}, event(1, "ok", latency=0.5, time="noon"))
    assert history.ignored == ("latency", "node")
    assert history.operations == read(CALL, event(1, "ok")).operations


def test_fault_injection_events_are_not_operations() -> None:
    fault = event("nemesis", "info", f="kill", value={"n1": "killed"})
    assert read(fault, CALL, fault, event(1, "info", value={"any": "thing"})).operations


@pytest.mark.parametrize(
    ("lines", "line", "complaint"),
    [
        ([HEADER | {"version": 2}], 1, "Upgrade paxos"),
        ([HEADER | {"format": "x"}], 1, "only 'plain-paxos-history'"),
        ([CALL, HEADER], 2, "invalid event"),
        ([[CALL, 5]], 2, "invalid event"),
        ([{"process": 1}], 1, "type"),
        ([CALL | {"value": 1.5}], 1, "whole"),
        ([CALL | {"value": {"a": 1}}], 1, "whole"),
        ([event(1, "invoke")], 1, 'needs an "f" field'),
        ([event(1, "ok")], 1, "no pending operation"),
        ([event(2, "info")], 1, "leave out other lines"),
        ([CALL, CALL], 2, "is still waiting for the response to line 1"),
        ([CALL, event(1, "ok", f="read")], 2, "asked for 'write'"),
        ([CALL, event(1, "ok", key="k")], 2, "key is 'k'"),
        ([CALL, event(1, "info"), CALL], 3, "continue under a new process name"),
        ([CALL, event(1, "info"), event(1, "ok")], 3, "no pending operation"),
    ],
)
def test_invalid_input_is_reported_with_its_line(
    lines: list[Any], line: int, complaint: str
) -> None:
    with pytest.raises(HistoryError, match=complaint) as caught:
        read(*lines)
    assert caught.value.line == line
    assert str(caught.value).startswith(f"line {line}: ")


@pytest.mark.parametrize(
    "content", [b"\xff\n", b'{"process": 1, "type": "invoke", "f": "\xff"}', b'{"a":' * 100_000]
)
def test_binary_input_is_reported(content: bytes) -> None:
    with pytest.raises(HistoryError, match="line 1"):
        read_history(BytesIO(content))


def test_an_endless_line_is_not_read_in_full() -> None:
    file = BytesIO(b"x" * (3 * MAX_LINE_BYTES))
    with pytest.raises(HistoryError, match="more than"):
        read_history(file)
    assert file.tell() == MAX_LINE_BYTES + 1


def test_an_endless_history_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_OPERATIONS", 2)
    with pytest.raises(HistoryError, match="line 3: more than 2 operations"):
        read(*(event(i, "invoke", f="read") for i in range(3)))


def test_a_history_round_trips() -> None:
    events = [
        Event(1, "invoke", "cas", "k", (None, "ü")),
        Event("p", "invoke", "get", 7, time=1.5),
        Event("p", "ok", "get", 7, None),
        Event(1, "info"),
    ]
    written = read_history(BytesIO(b"".join(encode_history(events))))
    there = history_of(events)
    assert [(each.f, each.input, each.output, each.key) for each in written.operations] == [
        (each.f, each.input, each.output, each.key) for each in there.operations
    ]


LINE = st.one_of(
    st.binary(max_size=40),
    st.fixed_dictionaries(
        {
            "process": st.sampled_from([1, 2, "a", None]),
            "type": st.sampled_from(["invoke", "ok", "fail", "info", "other"]),
        },
        optional={
            "f": st.sampled_from(["read", "write", "cas", 5]),
            "key": st.sampled_from(["k", 1, None, 1.5]),
            "value": st.recursive(
                st.one_of(
                    st.none(),
                    st.booleans(),
                    st.integers(),
                    st.text(st.characters(exclude_categories=["Cs"]), max_size=3),
                ),
                lambda inner: st.lists(inner, max_size=3),
                max_leaves=4,
            ),
        },
    ).map(lambda line: json.dumps(line).encode()),
)


@pytest.mark.long
@settings(deadline=None)
@given(st.lists(LINE, max_size=8))
def test_arbitrary_input_raises_only_history_error(lines: list[bytes]) -> None:
    content, caught = b"\n".join(lines), None
    try:
        hash(read_history(BytesIO(content)))
    except HistoryError as error:
        caught = error
    assert caught is None or 1 <= caught.line <= 1 + content.count(b"\n")


def test_a_decreasing_timestamp_is_detected() -> None:
    files = [CALL | {"time": 2}, event(1, "ok", time=4), event(2, "invoke", f="read", time=1)]
    assert read(*files[:2]).back_in_time is None
    assert read(*files).back_in_time == 3
    assert read(*(each | {"node": "n1"} for each in files)).back_in_time == 3
