"""The text of a rule is read strictly: an error names file, line and remedy."""

import pytest

from paxos.errors import MisuseError
from paxos.proof.rules.reading import parse
from paxos.proof.rules.rule import FoundBy

TEXT = """\
# A file

Words for readers.

## A chapter

### be-nice

**A node is nice
to others.** (PMS 2.2)

Without it: all is lost.

*Why?*

1. No reason
   at all.
2. Because.

<details><summary>Answer</summary>

2. It helps.

</details>

- Breaks: two values are chosen
- Found by: explorer
- Reported as: `durable-first`
- Bounds: `ballots=3, proposals=(("A", "a"),)`
- Mutant: [IsRude](roles.py), [IsLoud](memory.py)
- Test: `tests/core/test_node.py::test_nice`
- Contradicts M1: Accepted means chosen.
"""


def test_a_rule_is_parsed_from_its_text():
    [(chapter, [rule])] = parse(TEXT, "nice.md")
    assert chapter == "A chapter"
    assert (rule.id, rule.rule, rule.source) == ("be-nice", "A node is nice to others.", "PMS 2.2")
    assert rule.story == "all is lost."
    assert rule.lesson.answers == ("No reason at all.", "Because.")
    assert (rule.lesson.right, rule.lesson.why) == (1, "It helps.")
    assert (rule.breaks, rule.found_by) == ("agreement", FoundBy.EXPLORER)
    assert rule.reported_as == "durable-first"
    assert rule.bounds == {"ballots": 3, "proposals": (("A", "a"),)}
    assert rule.classes == ("roles.IsRude", "memory.IsLoud")
    assert rule.beliefs == (("M1", "Accepted means chosen."),)


@pytest.mark.parametrize(
    ("right", "wrong", "line", "remedy"),
    [
        ("## A chapter\n", "", 6, "begin a chapter with ##"),
        ("### be-nice", "#### be-nice", 7, "begin a chapter with ##"),
        ("**A node", "A node", 9, "like this: **The rule in one sentence.** (Its source)"),
        ("Without it: all is lost.\n\n", "", 12, "like this: Without it: what becomes"),
        ("*Why?*", "*Why.*", 14, r"like this: *A question?*"),
        ("2. Because.\n", "", 16, "like this: 1. An answer"),
        (TEXT[TEXT.index("- Breaks") :], "", 26, "like this: - Breaks"),
        (
            "two values are chosen",
            "the clock",
            26,
            "invalid value 'the clock' for Breaks. `rule.py` lists the outcomes",
        ),
        ("explorer", "luck", 26, "explorer|exact count|simulator"),
        ("Mutant:", "Mutation:", 26, "unknown fact 'Mutation': expected one of Breaks"),
        ("- Mutant: [IsRude](roles.py), [IsLoud](memory.py)\n", "", 26, "missing fact Mutant"),
        ("- Found by: explorer\n", "", 26, "missing fact Found by"),
        ("ballots=3", "ballots=many", 26, "write Bounds like `ballots=3, crashes=1`"),
        ("ballots=3", "ballots=3)", 26, "write Bounds like `ballots=3, crashes=1`"),
    ],
)
def test_a_broken_text_is_refused(right, wrong, line, remedy):
    assert right in TEXT
    with pytest.raises(MisuseError) as refused:
        parse(TEXT.replace(right, wrong, 1), "nice.md")
    assert str(refused.value).startswith(f"nice.md:{line}: ")
    assert remedy in str(refused.value)
