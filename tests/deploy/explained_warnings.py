"""The warnings that nodes may log while an operator follows the manual. Any other one is false."""

import re

from docs.pages import ROOT, SELF_EXPLANATORY

EXPECTED = {
    "history": ["bootstrapping a new cluster"],
    "test_force_a_change_that_was_refused": ["ignores the nodes in its settings"],
    "test_revoke_a_token_and_replace_the_ca": ["was revoked", "certificate verify failed"],
    "test_close_a_running_cluster": [
        "is still open",
        "does not speak TLS",
        "received a TLS handshake",
    ],
}
"""By procedure."""

WHILE_A_NODE_IS_DOWN = ["cannot reach", "bootstrap needs all initial members"]
"""Every procedure starts or stops its nodes one by one."""

ON_A_BUSY_HOST = ["the host is overloaded", "its disk took", "blocked by a slow command or query"]


def check_warnings(logs, procedure):
    """Check that each warning fits the procedure, and that it or the manual explains it."""
    expected = [*EXPECTED.get(procedure, ()), *WHILE_A_NODE_IS_DOWN, *ON_A_BUSY_HOST]
    if "this node stalled" in logs:
        expected.append("cannot keep a leader")
    pages = "docs/operate/troubleshoot.md", "docs/reference/messages.md"
    manual = "".join((ROOT / page).read_text() for page in pages) + SELF_EXPLANATORY.read_text()
    explained = [text for text in expected if text in manual]
    warnings = re.findall(r"(?m)^\S+ \S+ (?:WARNING|ERROR|CRITICAL) (.*)", logs)
    unexplained = [line for line in warnings if not any(text in line for text in explained)]
    assert not unexplained, "\n".join(unexplained)
