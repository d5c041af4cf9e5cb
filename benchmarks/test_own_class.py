"""A class of your own beside PySyncObj and dqlite. `own_class.py` describes the method."""

import sys
from pathlib import Path
from typing import Any

import pytest

sys.path.append(str(Path(__file__).parent))

pytestmark = pytest.mark.long


@pytest.mark.parametrize("peer", ["pysyncobj", "pysyncobj-inside", "dqlite"])
def test_own_class(benchmark: Any, peer: str) -> None:
    import own_class  # not during collection, which the quick tests wait for

    if not own_class.is_installed(peer):
        pytest.skip(f"{peer} is not installed")
    quick = {"loads": [2], "seconds": 1, "rounds": 1} if benchmark.disabled else {}
    benchmark.group = f"beside {peer}"
    benchmark.extra_info["rows"] = benchmark.pedantic(own_class.COMPARISONS[peer], kwargs=quick)
