"""The key-value machine counts its writes, and lists its keys in pages of limited size."""

import pytest

from paxos.state_machine import CommandError
from paxos.state_machine._classes import key_values
from paxos.state_machine._classes.key_values import KeyValues


def holding(*keys):
    machine = KeyValues()
    for key in keys:
        machine.put(key, "value")
    return machine


def test_each_put_and_removal_counts_as_one_write():
    machine = KeyValues()
    counts = [machine.put("a", "1"), machine.put("a", "2"), machine.put("b", "3")]
    assert [*counts, machine.remove("b")] == [1, 2, 3, 4]
    with pytest.raises(CommandError, match="there is no key 'b'"):
        machine.remove("b")
    assert (machine.get("a"), machine.get("b"), machine.count()) == ("2", None, (1, 4))


def test_a_page_has_a_limited_number_of_keys(monkeypatch):
    monkeypatch.setattr(key_values, "PAGE_KEYS", 2)
    machine = holding("c", "a", "b")
    assert [machine.keys(start) for start in range(4)] == [["c", "a"], ["a", "b"], ["b"], []]
    pages = [machine.keys_before(end) for end in range(5)]
    assert pages == [[], ["c"], ["a", "c"], ["b", "a"], ["b", "a"]]


def test_a_page_has_as_many_keys_as_fit_in_its_bytes_and_at_least_one(monkeypatch):
    monkeypatch.setattr(key_values, "PAGE_BYTES", 4)
    machine = holding("ab", "é", "c", "too long", "d")
    assert [machine.keys(start) for start in (0, 2, 3)] == [["ab", "é"], ["c"], ["too long"]]
