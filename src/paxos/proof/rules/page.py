"""Print all rules as one page of Markdown: `python -m paxos.proof.rules.page`."""

import sys
from importlib.resources import files

from paxos.proof.rules.table import BELIEFS, FILES


def render() -> str:
    """Concatenate the rule chapters, and append the list of misconceptions."""
    texts = [(files("paxos.proof.rules") / f"{name}.md").read_text("utf-8") for name in FILES]
    beliefs = "\n".join(f"- {name}: {belief}" for name, belief in BELIEFS.items())
    return "\n".join([*texts, f"# Common misconceptions\n\n{beliefs}\n"])


if __name__ == "__main__":
    sys.stdout.write(render())
