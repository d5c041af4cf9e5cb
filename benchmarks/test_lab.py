"""The lab's response time to a click in a run of 1,000 steps. It must stay below 50 ms."""

from typing import Any

import pytest

from lab.reader import Reader
from paxos.lab.state import pack

WRITES = "".join(f"ask A put key {number}\nrun 0.01\n" for number in range(170))
RUNS = {
    "decision": "cluster node A B C\n" + "propose A tea\nlose all\ncrash A\nrestart A\n" * 250,
    "log": f"cluster log A B C seed=1 disks=1\nrun 0.4\n{WRITES}",
}

pytestmark = pytest.mark.benchmark(group="a click in the lab", min_rounds=5)


@pytest.mark.long
@pytest.mark.parametrize("action", ["go -1", "act crash C"])
@pytest.mark.parametrize("kind", RUNS)
def test_a_click(benchmark: Any, kind: str, action: str) -> None:
    reader = Reader().do("link", f"#9999.{pack(RUNS[kind])}")
    assert reader.place[0] >= 1000
    start = reader.state
    benchmark.extra_info["wanted_rate"] = 20

    def click() -> Reader:
        reader.state = start
        return reader.do(action)

    assert not benchmark(click).state.get("is_trouble")
