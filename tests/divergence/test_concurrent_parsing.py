"""A node parses its machine's source as it starts, while other threads may be parsing too."""

import ast
import gc
import os
import sys
import warnings
from concurrent.futures import ThreadPoolExecutor

import pytest

from paxos.state_machine._source import syntax as _syntax
from paxos.state_machine._source.lint import methods_called_by
from paxos.state_machine._source.syntax import Source


def sell(self):
    self.check_stock([[1, 2], [3, 4]])


@pytest.fixture
def interrupted_parser():
    """Parse other text during the next parse, as a thread may while garbage is being collected."""
    first_call = None

    def interrupt(_phase, _info):
        nonlocal first_call
        frame = sys._getframe().f_back
        if frame and frame.f_code is ast.parse.__code__ and first_call in {None, frame}:
            first_call = frame
            ast.parse("other")

    thresholds = gc.get_threshold()
    gc.set_threshold(1, 10**9)
    gc.callbacks.append(interrupt)
    yield
    gc.callbacks.remove(interrupt)
    gc.set_threshold(*thresholds)


@pytest.mark.usefixtures("interrupted_parser")
def test_a_module_is_parsed_despite_another_parse():
    assert Source(__file__, globals()).function(sell.__code__).name == "sell"


@pytest.mark.usefixtures("interrupted_parser")
def test_a_method_is_parsed_despite_another_parse():
    assert list(methods_called_by(sell)) == ["check_stock"]


def test_concurrent_parses_restore_the_warning_filters():
    filters = list(warnings.filters)
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        with ThreadPoolExecutor(4) as pool:
            for _ in range(10):
                list(pool.map(lambda _: Source(__file__, globals()), range(8)))
    finally:
        sys.setswitchinterval(interval)
    assert warnings.filters == filters


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_a_child_does_not_wait_for_a_parse_of_its_parent():
    def fork():
        if not (child := os.fork()):
            os._exit(not _syntax._parser_lock.acquire(blocking=False))
        return os.waitpid(child, 0)[1]

    with _syntax._parser_lock, ThreadPoolExecutor(1) as pool:
        assert pool.submit(fork).result() == 0
