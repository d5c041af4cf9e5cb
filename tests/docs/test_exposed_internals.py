"""`tools/check_source.py` keeps new code private."""

import pytest

from check_source import exposed_internals


@pytest.mark.parametrize(
    ("name", "source", "is_refused"),
    [
        ("store/new.py", "", True),
        ("new/__init__.py", "", True),
        ("store/_new.py", "", False),
        ("runtime/_net/new.py", "", False),
        ("__init__.py", "", False),
        ("node.py", "", False),
        ("node.py", '""":meta private:"""', True),
    ],
)
def test_only_new_code_that_looks_public_is_refused(name, source, is_refused, tmp_path):
    path = tmp_path / "src" / "paxos" / name
    path.parent.mkdir(parents=True)
    path.write_text(source)
    assert any(exposed_internals([path])) == is_refused
