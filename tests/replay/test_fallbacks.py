"""The table of optional calls agrees with the releases."""

import pytest

from paxos.objects._fallbacks import FALLBACKS
from releases import RELEASES


@pytest.mark.long
@pytest.mark.parametrize("name", FALLBACKS)
def test_a_call_first_appears_in_the_release_that_its_row_names(in_release, name):
    releases = [*RELEASES]
    since = FALLBACKS[name].since
    previous = releases[releases.index(since) - 1]
    assert in_release(since, "has_call", name)
    assert not in_release(previous, "has_call", name)
