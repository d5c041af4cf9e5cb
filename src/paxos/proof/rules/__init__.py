"""The rules of the algorithm, each with a mutant that breaks it.

The Markdown files define the rules, and `table` loads them. The Python file next to each chapter
has its mutants: small subclasses that replace one part of an otherwise real node.
"""
