"""`Since` is refused where older nodes could not skip the field."""

from dataclasses import dataclass
from typing import Annotated, NamedTuple, TypedDict

import pytest

from paxos import MisuseError
from paxos.state_machine import Since
from paxos.state_machine._typed.versions import VersionedCodec


@dataclass
class AsDataclass:
    note: Annotated[str, Since(2)] = ""


class AsNamedTuple(NamedTuple):
    note: Annotated[str, Since(2)] = ""


class AsTypedDict(TypedDict):
    note: Annotated[str, Since(2)]


@pytest.mark.parametrize("record", [AsDataclass, AsNamedTuple, AsTypedDict])
def test_since_is_refused_on_a_field_of_anything_but_a_struct(record):
    with pytest.raises(MisuseError, match=f"{record.__name__}.note: only Struct fields can have"):
        VersionedCodec(record)
