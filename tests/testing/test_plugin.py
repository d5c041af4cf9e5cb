"""pytest loads the plugin in every suite, so it must not break those that do not use it."""

from types import SimpleNamespace

import pytest

from pytest_paxos import pytest_pycollect_makeitem

MARK = pytest.mark.filterwarnings("ignore")


@pytest.mark.parametrize("marks", [[MARK], [MARK.mark], (MARK,), None, property(), ["text"], 3])
@pytest.mark.parametrize("name", ["test_sample", "sample"])
def test_any_pytestmark_of_another_suite_is_collected(name, marks) -> None:
    for value in (marks, MARK):
        sample = type("Sample", (), {"pytestmark": value})()
        assert pytest_pycollect_makeitem(SimpleNamespace(), name, sample) is None
