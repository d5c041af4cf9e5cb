"""Finds the code and commands of a page by their contents, so that its prose can change."""

import ast

from markdown_it import MarkdownIt

from docs.manual import commands_in
from docs.pages import ROOT

ONLY_IN_ONE_PROCESS = {"advance", "cut", "program"}
"""The methods of a `LocalCluster` that a client of real nodes cannot imitate."""


class Page:
    def __init__(self, name):
        self.name = name
        self.text = (ROOT / "docs" / name).read_text()
        self.blocks = []
        self._shell_blocks = []
        self._examples = []
        skip = "end"
        for token in MarkdownIt().parse(self.text):
            if token.content.startswith("<!-- skip:"):
                skip = token.content.split()[2]
            elif token.type in {"code_block", "fence"}:
                self.blocks.append(token.content)
                if token.info != "python":
                    self._shell_blocks.append(token.content)
                elif skip == "end":
                    self._examples.append(token.content)
                skip = "end" if skip == "next" else skip

    def _first(self, texts, part):
        found = [text for text in texts if part in text]
        assert found, f"{self.name} no longer shows {part!r}"
        return found[0]

    def block(self, part):
        return self._first(self.blocks, part)

    def command(self, part):
        commands = [command for block in self._shell_blocks for command in commands_in(block)]
        return self._first(commands, part)

    def span(self, part):
        """Return code that stands in a sentence."""
        tokens = [
            child for token in MarkdownIt().parse(self.text) for child in token.children or ()
        ]
        return self._first([token.content for token in tokens if token.type == "code_inline"], part)

    def transcript(self, part):
        """Return the commands of a block with prompts, each with its output."""
        steps = f"\n{self.block(part)}".split("\n$ ")[1:]
        return [
            (command, output.strip()) for command, _, output in (s.partition("\n") for s in steps)
        ]

    def examples(self):
        """Return the examples that Sybil runs: up to the last class, and after it."""
        statements = [
            statement
            for statement in ast.parse("\n".join(self._examples)).body
            if ONLY_IN_ONE_PROCESS.isdisjoint(getattr(n, "attr", "") for n in ast.walk(statement))
        ]
        ends = [end for end, each in enumerate(statements, 1) if isinstance(each, ast.ClassDef)]
        end = max(ends, default=0)
        return ["\n".join(map(ast.unparse, part)) for part in (statements[:end], statements[end:])]
