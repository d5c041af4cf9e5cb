"""No message advises a step that can lose data, or that may be impossible, without saying so."""

import ast
import re

import pytest

from docs.pages import ROOT

SAFEGUARDS = {
    r"(paxos|snapshot) restore|restore (the|a) (backup|snapshot)|restore.*a backup": r"stop all",
    r"paxos init --node|use init|initialize it": r"has never run|has run before",
    r"(an empty|a new) (data directory|--data-dir)": r"joins = true|settings|let it join|stop all",
    r"remove joins (= true )?from": r"initial member|list all current members",
    r"(as|change) --name": r"no other host",
}
"""Each risky step, and what a message that mentions it must also say."""

HARMLESS = (
    "is incomplete: run `paxos restore` again",  # these continue a restore, which has warned
    "on all initial members, with the same file",
    "is a backup of",
    "this cluster was restored from a backup, and",  # states a fact, and advises no restore
    "start it without a backup",
    "snapshot restore --help",
)

PACKAGES = "cli", "codec", "durable", "_engine", "_wire", "runtime", "store"


def messages_in(path):
    """Yield the string literals of a module, except docstrings."""
    skipped = set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Expr):
            skipped.add(node.value)
        elif isinstance(node, ast.JoinedStr):
            skipped.update(node.values)
            yield ast.unparse(node)
        elif isinstance(node, ast.Constant) and node not in skipped:
            yield str(node.value)


@pytest.fixture(scope="module")
def messages():
    roots = [ROOT / "apps/etcd/src", *(ROOT / "src/paxos" / name for name in PACKAGES)]
    found = [text for root in roots for path in root.rglob("*.py") for text in messages_in(path)]
    return [text.lower() for text in found if not any(part in text for part in HARMLESS)]


@pytest.mark.long
@pytest.mark.parametrize("step", SAFEGUARDS)
def test_advice_that_can_start_a_cluster_names_its_safeguard(messages, step):
    advising = [text for text in messages if re.search(step, text)]
    assert advising
    assert [text for text in advising if not re.search(SAFEGUARDS[step], text)] == []


DELETES_A_DIRECTORY = (
    r"\b(delete|remove|wipe|erase) ((its|the|that|this|their) (\w+ )?(data )?director|\{data_dir)"
)


@pytest.mark.long
def test_no_message_says_to_delete_a_data_directory(messages):
    assert [text for text in messages if re.search(DELETES_A_DIRECTORY, text)] == []


REPLACES_A_NODE = r"replace (it\b|the (node|member)|this node|\{node_id)|must be replaced"

COMPLETED_WHEN_LOGGED = (
    "this node may have forgotten what it promised",  # by the start of a log node
    "has lost its promises, and must be replaced",
)


@pytest.mark.long
def test_advice_to_replace_a_node_says_that_it_needs_a_quorum(messages):
    advising = [text for text in messages if re.search(REPLACES_A_NODE, text)]
    silent = [text for text in advising if not re.search("needs.(a )?quorum", text)]
    assert [text for text in silent if not any(p in text for p in COMPLETED_WHEN_LOGGED)] == []
    assert advising
