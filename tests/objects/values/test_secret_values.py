"""The reason why a value cannot be decoded never quotes that value."""

from enum import Enum
from typing import Annotated, Literal

import pytest
from msgspec import defstruct
from pydantic import AfterValidator, create_model

from paxos.objects import DecodeError
from paxos.testing import LocalCluster

Color = Enum("Color", {"RED": "red"})


def struct(kind, **options):
    return defstruct("Job", [("card", kind)], **options)


def model(kind):
    return create_model("Job", card=(kind, ...))


def checked_by(check):
    return struct(str, namespace={"__post_init__": lambda job: check(job.card)})


# The class that writes, the class that reads, and what the message still says.
CHANGES = {
    "enum": (struct(str), struct(Color), "Invalid enum value - at `$.card`"),
    "literal": (struct(str), struct(Literal["a"]), "Invalid enum value - at `$.card`"),
    "tag": (struct(str), defstruct("Job", [], tag_field="card"), "Invalid value - at `$.card`"),
    "ValueError": (struct(str), checked_by(int), "a validator raised ValueError"),
    "KeyError": (struct(str), checked_by({}.__getitem__), "a validator raised KeyError"),
    "model": (model(str), model(int), "Job.card: Input should be a valid integer"),
    "validator": (model(str), model(Annotated[str, AfterValidator(int)]), "Job.card: value_error"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_neither_the_error_nor_the_log_quotes_a_job(change, caplog):
    written, read, reason = CHANGES[change]
    with LocalCluster(nodes="A") as cluster:
        cluster.queue[written]("jobs").put(written(card="SECRET - at `$.SECRET`"))
        with pytest.raises(DecodeError) as raised:
            cluster.queue[read]("jobs").pop()
    for message in str(raised.value), caplog.text:
        assert reason in message
        assert "SECRET" not in message


def test_the_keys_of_a_dict_in_a_model_are_not_quoted():
    written, read = model(dict[str, str]), model(dict[str, int])
    with LocalCluster(nodes="A") as cluster:
        cluster.dict[str, written]("jobs").set("k", written(card={"SECRET": "a"}))
        with pytest.raises(DecodeError, match=r"Job\.card: Input should be"):
            cluster.dict[str, read]("jobs").get("k")
