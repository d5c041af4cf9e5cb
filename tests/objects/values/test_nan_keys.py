"""NaN is not equal to itself, so a dict can have it as a key several times."""

from itertools import product

from objects.drawn_types import is_same
from paxos.objects._values.stored_coder import StoredCoder


def test_each_nan_key_keeps_its_own_value() -> None:
    coder = StoredCoder(dict[float, list[int]])
    for keys in product(["nan", "-nan", "0", "1"], repeat=4):
        value = {float(key): [place] for place, key in enumerate(keys)}
        assert is_same(value, coder.decode(coder.encode(value))), value
