"""Real nodes hand a full-text index between releases of SQLite on both sides of 3.44.

These hand over a file and a copy. `runtime/data_dir/test_sqlite_releases.py` has all other ways.
"""

import pytest

from sqlite.two_releases import Holder, hand_over_and_back, holder, later

__all__ = ["holder", "later"]  # fixtures

pytestmark = [pytest.mark.long, pytest.mark.timeout(400)]


@pytest.mark.parametrize("hand_over", [Holder.kill, Holder.new_member])
def test_each_answer_is_that_of_a_fresh_index(holder, later, hand_over):
    hand_over_and_back(holder, later, hand_over)
