"""The checker of histories, beside one that tries all permutations, and on the classic examples."""

from __future__ import annotations

import random
from collections.abc import Hashable, Iterable
from dataclasses import replace

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from histories.clients import clients, damaged
from histories.permutations import brute_force, check_order
from paxos.errors import MisuseError
from paxos.proof.histories.history import Event, Missing
from paxos.proof.histories.ordering import order
from paxos.proof.verify import (
    Hint,
    History,
    HistoryError,
    KeyValue,
    Model,
    Operation,
    Register,
    check_history,
    history_of,
)

NOTHING = Missing.NO_VALUE


# Small histories of any kind.

VALUE = st.sampled_from([1, 2, None])
TEXT = st.sampled_from(["a", "b"])
MAYBE_TEXT = st.sampled_from(["a", "b", "ab", "ba", None])
REGISTER_CALLS = st.one_of(
    st.tuples(st.just("read"), st.just(NOTHING), VALUE),
    st.tuples(st.just("write"), VALUE, st.just(NOTHING)),
    st.tuples(st.just("cas"), st.tuples(VALUE, VALUE), st.booleans()),
)
STORE_CALLS = st.one_of(
    st.tuples(st.just("get"), st.just(NOTHING), MAYBE_TEXT),
    st.tuples(st.just("put"), TEXT, st.just(NOTHING)),
    st.tuples(st.just("append"), TEXT, st.just(NOTHING)),
    st.tuples(st.just("delete"), st.just(NOTHING), st.just(NOTHING)),
    st.tuples(st.just("cas"), st.tuples(MAYBE_TEXT, TEXT), st.booleans()),
)


@st.composite
def histories(draw: st.DrawFn, calls: st.SearchStrategy[tuple[str, Hashable, Hashable]]) -> History:
    size = draw(st.integers(1, 6))
    turns = draw(st.permutations([*range(size), *range(size)]))
    called = draw(st.lists(calls, min_size=size, max_size=size))
    ends = draw(st.lists(st.sampled_from(["ok", "ok", "ok", "fail", "info"]), min_size=size))
    events: list[Event] = []
    begun = set[int]()
    for process in turns:
        f, given, answer = called[process]
        if process not in begun:
            begun.add(process)
            value = {} if given is NOTHING else {"value": given}
            events.append(Event(process, "invoke", f, 0, **value))
        else:
            end = ends[process]
            value = {"value": answer} if end == "ok" and answer is not NOTHING else {}
            events.append(Event(process, end, f, **value))
    return history_of(events)


@pytest.mark.long
@settings(max_examples=600, deadline=None)
@given(histories(REGISTER_CALLS))
def test_register_check_matches_brute_force(history: History) -> None:
    assert check_history(history, Register()).linearizable == brute_force(history.operations)


@pytest.mark.long
@settings(max_examples=600, deadline=None)
@given(histories(STORE_CALLS))
def test_key_value_check_matches_brute_force(history: History) -> None:
    assert check_history(history, KeyValue()).linearizable == brute_force(history.operations)


# Longer ones, from clients of a real object, some of them damaged.


class RegisterWithoutHints(Register):
    def needs(self, operation: Operation) -> Hashable:
        return Hint.VARIES

    def makes(self, operation: Operation) -> Hashable:
        return Hint.VARIES


class StoreWithoutHints(RegisterWithoutHints, KeyValue):
    def step(self, state: Hashable, operation: Operation) -> Hashable:
        return KeyValue.step(self, state, operation)

    def leads_to(self, state: Hashable, wanted: Hashable) -> bool:
        return True


@pytest.mark.long
@pytest.mark.parametrize("seed", range(120))
@pytest.mark.parametrize("model", ["register", "kv"])
def test_hints_do_not_change_the_verdict(model: str, seed: int) -> None:
    chance = random.Random(seed)
    history = clients(
        chance, model, operations=14, processes=chance.randint(2, 4),
        values=chance.choice([2, 3, 1000]), unknown=0.1,
    )  # fmt: skip
    history = damaged(history, chance) if seed % 3 else history
    quick: Model = Register() if model == "register" else KeyValue()
    plain: Model = RegisterWithoutHints() if model == "register" else StoreWithoutHints()
    assert check_history(history, quick).linearizable == check_history(history, plain).linearizable


@pytest.mark.parametrize("seed", range(40))
@pytest.mark.parametrize("model", ["register", "kv"])
def test_a_real_history_is_linearizable_with_a_valid_witness_order(model: str, seed: int) -> None:
    chance = random.Random(seed)
    history = clients(
        chance,
        model,
        operations=200,
        processes=8,
        values=chance.choice([3, 1000]),
        unknown=0.05,
        keys=1 if model == "register" else 4,
    )
    judge = Register() if model == "register" else KeyValue()
    for key in {each.key for each in history.operations}:
        part = [each for each in history.operations if each.key == key]
        found = order(judge, part, 100_000)
        assert found.possible
        check_order(found.order, part)


# The classic examples.


def written(process: int, value: object, invoked: int, returned: int | None) -> Operation:
    output = Missing.NO_ANSWER if returned is None else NOTHING
    return Operation(process, "write", value, output, invoked, returned)


def was_read(process: int, value: object, invoked: int, returned: int) -> Operation:
    return Operation(process, "read", NOTHING, value, invoked, returned)


def swapped(process: int, old: object, new: object, invoked: int, returned: int) -> Operation:
    return Operation(process, "cas", (old, new), True, invoked, returned)


def check(*operations: Operation) -> bool | None:
    return check_history(History(operations), Register()).linearizable


def blamed(*operations: Operation) -> tuple[Operation, ...]:
    conflict = check_history(History(operations), Register()).conflict
    assert conflict is not None
    assert conflict.minimal
    return conflict.operations


def test_an_empty_history_is_linearizable() -> None:
    assert check() is True


def test_a_read_may_see_a_concurrent_write() -> None:
    assert check(written(1, "x", 1, 4), was_read(2, "x", 2, 3)) is True
    assert check(written(1, "x", 1, 4), was_read(2, None, 2, 3)) is True


def test_a_stale_read_is_reported_with_both_writes() -> None:
    old, new, stale = written(1, "x", 1, 2), written(1, "y", 3, 4), was_read(2, "x", 5, 6)
    assert blamed(old, new, stale) == (old, new, stale)


def test_a_later_read_cannot_miss_a_write_that_an_earlier_read_saw() -> None:
    write = written(1, "x", 1, 6)
    seen, gone = was_read(2, "x", 2, 3), was_read(2, None, 4, 5)
    assert blamed(write, seen, gone) == (seen, gone)
    assert check(write, replace(seen, output=None), replace(gone, output="x")) is True


def test_a_lost_compare_and_set_update_is_detected() -> None:
    first, second = swapped(1, None, "x", 1, 3), swapped(2, None, "y", 2, 4)
    assert blamed(first, second) == (first, second)


def test_a_split_brain_is_detected() -> None:
    operations = [
        written(1, "x", 1, 2), written(2, "y", 3, 4), was_read(1, "x", 5, 6), was_read(2, "y", 7, 8)
    ]  # fmt: skip
    assert set(blamed(*operations)) == set(operations[:3])


def test_a_read_of_a_never_written_value_is_reported_alone() -> None:
    ghost = was_read(2, "z", 3, 4)
    assert blamed(written(1, "x", 1, 2), ghost, was_read(2, "x", 5, 6)) == (ghost,)


def test_an_indeterminate_write_may_be_seen_late() -> None:
    assert check(
        written(1, "x", 1, None), written(2, "y", 2, 3), was_read(2, "y", 4, 5),
        was_read(3, "x", 6, 7),
    ) is True  # fmt: skip


def test_an_indeterminate_write_may_never_be_seen() -> None:
    assert check(written(1, "x", 1, None), was_read(2, None, 2, 3)) is True


def test_an_indeterminate_write_takes_effect_only_once() -> None:
    reads = was_read(2, "x", 4, 5), was_read(2, "y", 6, 7), was_read(2, "x", 8, 9)
    unknown = written(1, "x", 1, None)
    other = written(3, "y", 2, None)
    assert blamed(unknown, other, *reads) == reads
    assert check(unknown, other, *reads[:2]) is True


def test_an_indeterminate_write_is_not_seen_before_it_is_invoked() -> None:
    early = was_read(2, "x", 1, 2)
    assert blamed(early, written(1, "x", 3, None)) == (early,)


def test_an_indeterminate_compare_and_set_needs_its_expected_value() -> None:
    unknown = Operation(1, "cas", ("w", "x"), Missing.NO_ANSWER, 1, None)
    assert check(unknown, was_read(2, "x", 2, 3)) is False
    assert check(unknown, written(3, "w", 2, None), was_read(2, "x", 4, 5)) is True


def test_a_compare_and_set_that_found_another_value_is_checked() -> None:
    refused = Operation(1, "cas", ("x", "y"), False, 3, 4)
    assert check(written(1, "x", 1, 2), refused) is False
    assert check(written(1, "z", 1, 2), refused) is True


def test_values_of_different_types_are_unequal() -> None:
    assert check(written(1, 1, 1, 2), was_read(1, "1", 3, 4)) is False


@pytest.mark.parametrize(
    ("values", "linearizable"), [(("x", "xy"), True), (("y", "yx"), True), (("x", "yx"), False)]
)
def test_appends_are_seen_in_one_order(values: tuple[str, str], linearizable: bool) -> None:
    operations = [
        Operation(1, "append", "x", NOTHING, 1, 9, "k"),
        Operation(2, "append", "y", NOTHING, 2, 10, "k"),
        Operation(3, "get", NOTHING, values[0], 3, 4, "k"),
        Operation(3, "get", NOTHING, values[1], 5, 6, "k"),
    ]
    assert check_history(History(tuple(operations)), KeyValue()).linearizable is linearizable


def test_keys_are_checked_separately_and_failing_ones_are_reported() -> None:
    history = History(
        tuple(
            replace(each, key=key)
            for key, value in (("a", "x"), ("b", "z"), ("c", "z"))
            for each in (written(1, "x", 1, 2), was_read(1, value, 3, 4))
        )
    )
    result = check_history(history, Register())
    assert (result.partitions, result.failing) == (3, ("b", "c"))
    assert result.conflict is not None
    assert result.conflict.partition == "b"


def test_a_hard_key_does_not_hide_a_violation_on_another_key() -> None:
    failing = replace(was_read(99, "z", 300, 301), key="easy")
    result = check_history(History((*hard(30).operations, failing)), RegisterWithoutHints())
    assert (result.failing, result.unknown) == (("easy",), (None,))
    assert result.states < 2_000


def test_jepsen_style_key_value_pairs_are_accepted() -> None:
    events = [
        Event(1, "invoke", "write", value=("x", 1)), Event(1, "ok", "write", value=("x", 1)),
        Event(1, "invoke", "write", value=("y", 2)), Event(1, "ok"),
        Event(1, "invoke", "cas", value=("x", (1, 3))), Event(1, "ok", value=("x", (1, 3))),
        Event(1, "invoke", "read", value=("x", None)), Event(1, "ok", value=("x", 3)),
    ]  # fmt: skip
    result = check_history(history_of(events), Register())
    assert (result.linearizable, result.partitions) == (True, 2)


# What is told of a conflict.


@pytest.mark.long
@settings(max_examples=300, deadline=None)
@given(histories(REGISTER_CALLS))
def test_a_reported_conflict_is_nonlinearizable_and_minimal(history: History) -> None:
    result = check_history(history, Register())
    assume(result.conflict is not None)
    conflict = result.conflict
    assert conflict is not None
    assert conflict.minimal
    core, model = conflict.operations, Register()
    others = weakened(set(history.operations) - set(core))
    assert not brute_force([*core, *others])
    assert not brute_force([*core, *conflict.helpers])
    for each in core:
        fewer = [other for other in core if other != each]
        assert brute_force([*fewer, *others, *weakened([each])]), each
    assert model.complaint(conflict.impossible) is None


def weakened(operations: Iterable[Operation]) -> list[Operation]:
    return [
        replace(each, returned=None)
        for each in operations
        if Register().makes(each) is not Hint.SAME
    ]


def test_the_longest_valid_order_is_reported_with_its_final_state() -> None:
    operations = [
        written(1, "x", 1, 2),
        was_read(1, "x", 3, 4),
        was_read(1, "z", 5, 6),
        was_read(1, "x", 7, 8),
    ]
    conflict = check_history(History(tuple(operations)), Register()).conflict
    assert conflict is not None
    assert conflict.prefix == 2
    assert conflict.state == "x"
    assert conflict.impossible == operations[2]


@pytest.mark.long
@pytest.mark.parametrize("max_steps", [0, 1_000])
@pytest.mark.parametrize("near", [1, 200])
def test_the_reported_order_covers_the_longest_linearizable_prefix(
    near: int, max_steps: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("paxos.proof.histories.conflict.NEAR", near)
    monkeypatch.setattr("paxos.proof.histories.ordering.MAX_FRUITLESS_STEPS", max_steps)
    for seed in range(600):
        chance = random.Random(seed)
        history = clients(chance, "register", 8, processes=3, values=1000, unknown=0.1)
        for _ in range(6):
            history = damaged(history, chance)
        found = check_history(history, Register()).conflict
        if found is not None:
            returns = sorted(each.due for each in history.operations if each.known)
            there = [brute_force(until(history, last)) for last in returns]
            assert found.prefix == there.index(False), f"seed {seed}"
            assert found.impossible.returned == returns[found.prefix], f"seed {seed}"


def until(history: History, last: int) -> list[Operation]:
    """What is there of a history when this return has happened."""
    begun = [each for each in history.operations if each.invoked < last]
    return [each if each.due <= last else replace(each, returned=None) for each in begun]


@pytest.mark.long
@pytest.mark.parametrize(("processes", "reads_ago"), [(8, 1_000), (8, 30), (64, 200)])
def test_a_conflict_deep_in_a_long_history_is_found(processes: int, reads_ago: int) -> None:
    history = clients(random.Random(1), "register", 4_000, processes, values=10**6)
    there = list(history.operations)
    reads = [i for i, each in enumerate(there) if each.f == "read"]
    stale = reads[1_200]
    there[stale] = replace(there[stale], output=there[reads[1_200 - reads_ago]].output)
    conflict = check_history(History(tuple(there)), Register()).conflict
    assert conflict is not None
    assert conflict.minimal
    assert there[stale] in conflict.operations
    assert len(conflict.operations) <= 4


# Bounds and misuse.


def hard(size: int = 14) -> History:
    """Overlapping writes of few values, and a read of none of them at the end."""
    writes = [swapped(i, i % 3, (i + 1) % 3, i, 100 + i) for i in range(1, size + 1)]
    first = written(0, 0, -3, -2)
    return History((first, *writes, was_read(99, 7, 200, 201), written(98, 7, 202, 203)))


def test_an_aborted_search_gives_no_verdict() -> None:
    result = check_history(hard(), RegisterWithoutHints(), max_states=50)
    assert (result.linearizable, result.unknown) == (None, (None,))
    assert result.stopped == "50 states seen"


def test_a_watch_callback_can_stop_the_search() -> None:
    result = check_history(hard(), RegisterWithoutHints(), watch=lambda states: "enough")
    assert (result.linearizable, result.stopped) == (None, "enough")


def test_a_state_limit_of_zero_is_refused() -> None:
    with pytest.raises(MisuseError, match="at least 1"):
        check_history(History(()), Register(), max_states=0)


@pytest.mark.parametrize(
    ("model", "operation", "complaint"),
    [
        (Register(), Operation(1, "get", NOTHING, 1, 7, 8), "f must be one of read, write, cas"),
        (Register(), Operation(1, "read", NOTHING, NOTHING, 7, 8), "needs the value that was read"),
        (Register(), Operation(1, "read", 5, 5, 7, 8), "takes no value"),
        (Register(), Operation(1, "read", NOTHING, True, 7, 8), "needs the value that was read"),
        (Register(), Operation(1, "write", NOTHING, NOTHING, 7, 8), "needs a value"),
        (Register(), Operation(1, "write", 1, 2, 7, 8), "a different value than its invoke"),
        (Register(), Operation(1, "cas", 1, NOTHING, 7, 8), "expected, new"),
        (KeyValue(), Operation(1, "get", NOTHING, 1, 7, 8), 'needs a "key"'),
        (KeyValue(), Operation(1, "put", None, NOTHING, 7, 8, "k"), "use delete"),
        (KeyValue(), Operation(1, "put", False, NOTHING, 7, 8, "k"), "needs a value"),
        (KeyValue(), Operation(1, "delete", 1, NOTHING, 7, 8, "k"), "a delete takes no value"),
        (KeyValue(), Operation(1, "append", 1, NOTHING, 7, 8, "k"), "append needs a string"),
    ],
)
def test_an_unknown_operation_is_reported_with_its_line(
    model: Model, operation: Operation, complaint: str
) -> None:
    with pytest.raises(HistoryError, match=f"line 7: .*{complaint}"):
        check_history(History((operation,)), model)


# A model of one's own.


class Counter(Model):
    """`add` adds its input; `value` tells the sum."""

    initial = 0

    def step(self, state: Hashable, operation: Operation) -> Hashable:
        assert isinstance(state, int)
        if operation.f == "add":
            assert isinstance(operation.input, int)
            return state + operation.input
        return state if operation.output in (state, Missing.NO_ANSWER) else Hint.IMPOSSIBLE


def test_a_custom_model_needs_no_hints() -> None:
    added = [Operation(i, "add", 1, NOTHING, i, 10 + i) for i in range(3)]
    told = Operation(9, "value", NOTHING, 2, 5, 6)
    late = Operation(9, "value", NOTHING, 1, 20, 21)
    assert check_history(History((*added, told)), Counter()).linearizable is True
    result = check_history(History((*added, told, late)), Counter())
    assert result.linearizable is False
    assert result.conflict is not None
    assert late in result.conflict.operations
