"""What a process remembers about its terms as the leader."""

from paxos._engine.calls.terms import MAX_TERMS, Terms


def after_a_term(inherited_below, chosen_below, applied_below):
    terms = Terms(is_leading=False)
    terms.inherit(inherited_below)
    terms.begin(chosen_below)
    terms.end(applied_below)
    return terms


def test_a_term_leaves_out_the_slots_of_earlier_leaders():
    assert after_a_term(inherited_below=7, chosen_below=5, applied_below=9).led == [range(7, 9)]
    assert after_a_term(inherited_below=3, chosen_below=5, applied_below=9).led == [range(5, 9)]


def test_a_term_without_a_new_entry_is_forgotten():
    assert after_a_term(inherited_below=7, chosen_below=5, applied_below=7).led == []


def test_the_present_term_covers_all_later_slots():
    terms = Terms(is_leading=False)
    terms.begin(5)
    (slots,) = terms.led
    assert (4 in slots, 5 in slots, 1 << 60 in slots) == (False, True, True)


def test_only_the_latest_terms_are_kept():
    terms = Terms(is_leading=False)
    for slot in range(100):
        terms.begin(slot)
        terms.end(slot + 1)
    assert terms.led == [range(slot, slot + 1) for slot in range(100 - MAX_TERMS, 100)]
