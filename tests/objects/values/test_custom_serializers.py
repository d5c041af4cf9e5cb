"""Pydantic models with their own serializers, and with fields that `==` cannot compare."""

from collections.abc import Iterable
from datetime import date
from functools import cached_property
from math import nan
from typing import Annotated, Any

import numpy as np
import pytest
from pydantic import BeforeValidator, Field, PlainSerializer, RootModel, create_model

from objects.samples import CONTAINERS, Hidden, Letter, Login, Money, Tags, define_model
from objects.shared_node import node, shared_node
from objects.values.test_conversions import stored
from paxos import MisuseError

__all__ = ["node", "shared_node"]

in_model = CONTAINERS["model"]
LETTER = Letter(due=date(2030, 1, 2))
Rounded = Annotated[float, PlainSerializer(lambda number: round(number, 1))]


@pytest.mark.parametrize(
    "model",
    [
        LETTER,
        Money(cents=250),
        Tags(tags=["a", "b"]),
        RootModel[Rounded](1.26),
        RootModel[list[Letter]]([LETTER]),
        create_model("Mail", letters=list[Letter], user=Hidden)(letters=[LETTER], user=Hidden()),
        create_model("Event", data=Any)(data={"letter": LETTER}),
    ],
)
def test_an_untyped_model_comes_back_as_pydantic_serializes_it(model):
    assert stored(Any, model) == model.model_dump()
    assert stored(dict[str, Any], {"a": [model]}) == {"a": [model.model_dump()]}
    assert stored(*in_model(Any, model)).the_field == model.model_dump()


@pytest.mark.parametrize("user", [Login(pin="1234"), Hidden(pin="1234")])
def test_a_serializer_does_not_excuse_the_loss_of_another_field(user):
    mail = create_model("Mail", __base__=Letter, users=list[type(user)])
    with pytest.raises(MisuseError, match=r"pin.*Pydantic (masks|excludes)"):
        stored(Any, mail(due=LETTER.due, users=[user]))


def array_type(serialize=lambda array: array.tolist()):
    return Annotated[np.ndarray, BeforeValidator(np.asarray), PlainSerializer(serialize)]


@pytest.mark.parametrize("items", [[], [1], [0.5, nan], [[1, 2], [3, 4]], ["a", "b"], [True, True]])
def test_an_array_is_stored(items):
    model, box = in_model(list[array_type()], [np.array(items)])
    np.testing.assert_equal(stored(model, box).the_field, box.the_field)
    np.testing.assert_equal(stored(model, {"the_field": [items]}).the_field, box.the_field)
    np.testing.assert_equal(stored(Any, box), {"the_field": [items]})


def test_compare_and_set_compares_an_array_that_is_newer_than_the_stored_value(node):
    field = (array_type(), Field(default_factory=lambda: np.zeros(2)))
    new = define_model("Document", [("embedding", field)])
    node.dict[str, create_model("Document")]("documents").set("a", {})
    documents = node.dict[str, new]("documents")
    assert not documents.compare_and_set("a", new(embedding=[1, 2]), None)
    assert documents.compare_and_set("a", new(), new(embedding=[1, 2]))
    assert documents.get("a").embedding.tolist() == [1, 2]


class Length:
    def __init__(self, amount, unit="m"):
        self._amount = amount
        self.unit = unit

    @cached_property
    def amount(self):
        return self._amount


def length_type(serialize=lambda length: length.amount):
    return Annotated[Length, BeforeValidator(Length), PlainSerializer(serialize)]


def test_an_instance_of_a_class_without_equality_is_stored():
    assert stored(*in_model(length_type(), Length(2))).the_field.amount == 2


@pytest.mark.parametrize(
    ("declared", "value"),
    [
        (Rounded, 1.26),
        (array_type(lambda array: array.round().tolist()), np.array([0.25, 1])),
        (array_type(lambda array: array.ravel().tolist()), np.ones((2, 2))),
        (array_type(), np.array([1, 2], dtype="datetime64[ns]")),
        (length_type(), Length(2, "km")),
        (length_type(lambda length: length.amount + 1), Length(2)),
        (Annotated[Length, Field(default_factory=lambda: Length(0), exclude=True)], Length(2)),
        (Iterable[int], iter([1, 2])),
    ],
)
def test_a_field_that_its_serializer_changes_is_refused(declared, value):
    with pytest.raises(MisuseError, match=r"the_field.* would be read back"):
        stored(*in_model(declared, value))
