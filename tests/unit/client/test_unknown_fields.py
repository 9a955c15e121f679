"""``update`` keeps the stored fields that the program's model class does not know."""

import cProfile
from dataclasses import dataclass, field, replace
from datetime import datetime

import msgspec
import pydantic
import pytest

import kvorum
from kvorum.testing import Cluster


@dataclass
class DataUser:
    city: str


class StructUser(msgspec.Struct):
    city: str


class PydanticUser(pydantic.BaseModel):
    city: str


@dataclass(frozen=True)
class Line:
    item: str
    count: int = 1
    due: datetime | None = None


@dataclass
class Order:
    lines: list[Line] = field(default_factory=list)
    gifts: frozenset[Line] = frozenset()
    parcels: dict[str, Line] = field(default_factory=dict)


@pytest.fixture(scope="module")
def client():
    with Cluster(1) as cluster, cluster.client() as client:
        yield client


def updated(client, model, stored, change):
    """Store JSON, apply ``change`` to it as a ``model``, and return the stored JSON."""
    raw = client.table("default", values=kvorum.JSON)
    raw.set("key", stored)
    client.table("default", values=model).update("key", lambda values: change(values[0]))
    return raw["key"]


@pytest.mark.parametrize("model", [DataUser, StructUser, PydanticUser])
def test_unknown_field_survives(client, model):
    stored = {"city": "Bern", "opted_out": True}
    result = updated(client, model, stored, lambda _: model(city="Basel"))
    assert result == {"city": "Basel", "opted_out": True}


def test_unknown_numbers_keep_all_their_digits(client):
    numbers = b'"share":0.12345678901234567890123,"id":123456789012345678901234567890'
    client.table("default").set("key", b'{"city":"Bern",%b}' % numbers)
    client.table("default", values=DataUser).update("key", lambda _: DataUser("Basel"))
    assert client.table("default")["key"] == b'{"city":"Basel",%b}' % numbers


def test_newest_sibling_decides_an_unknown_field(client):
    raw = client.table("default", values=kvorum.JSON)
    raw.put("siblings", {"city": "Bern", "plan": "old", "age": 30}, context=None)
    raw.put("siblings", {"city": "Chur", "plan": "new"}, context=None)
    client.table("default", values=DataUser).update("siblings", lambda _: DataUser("Basel"))
    assert raw["siblings"] == {"city": "Basel", "plan": "new", "age": 30}


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda lines: lines[::-1], [("pen", 2), ("book", 1)]),
        (lambda lines: lines[1:], [("pen", 2)]),
        (lambda lines: [Line("lamp"), *lines], [("lamp", None), ("book", 1), ("pen", 2)]),
        (lambda lines: [replace(line) for line in lines[::-1]], [("pen", 2), ("book", 1)]),
    ],
    ids=["reordered", "removed", "inserted", "copied"],
)
def test_unknown_fields_follow_the_items_of_a_list(client, change, expected):
    due = "2027-01-05T12:00:00+00:00"  # The model writes this with a Z.
    stored = {"lines": [{"item": "book", "tax": 1, "due": due}, {"item": "pen", "tax": 2}]}
    result = updated(client, Order, stored, lambda order: Order(change(order.lines)))
    assert [(line["item"], line.get("tax")) for line in result["lines"]] == expected


@pytest.mark.parametrize(
    "change",
    [
        lambda lines: [lines[0], Line("laptop")],
        lambda lines: [lines[0], replace(lines[1], count=5)],
        lambda lines: [replace(lines[1], count=5)],
    ],
    ids=["replaced", "changed_copy", "changed_copy_in_shorter_list"],
)
def test_update_is_refused_if_an_item_with_unknown_fields_is_not_identified(client, change):
    stored = {"lines": [{"item": "book"}, {"item": "pen", "paid": True}]}
    with pytest.raises(kvorum.BadRequest, match="'paid'"):
        updated(client, Order, stored, lambda order: Order(change(order.lines)))
    assert client.table("default", values=kvorum.JSON)["key"] == stored


def test_item_without_unknown_fields_can_be_replaced(client):
    stored = {"lines": [{"item": "book"}, {"item": "pen", "tax": 2}]}
    result = updated(client, Order, stored, lambda order: Order([order.lines[1], Line("lamp")]))
    assert [line.get("tax") for line in result["lines"]] == [2, None]


@pytest.mark.parametrize("model", [DataUser, StructUser, PydanticUser])
def test_unknown_fields_follow_an_item_that_is_changed_in_place(client, model):
    def change(users):
        users[1].city = "Basel"
        return [model(city="Chur"), users[1], users[0]]

    stored = [{"city": "Bern", "age": 30}, {"city": "Bern", "age": 40}]
    result = updated(client, list[model], stored, change)
    assert result == [{"city": "Chur"}, {"city": "Basel", "age": 40}, {"city": "Bern", "age": 30}]


def test_equal_items_are_told_apart_only_by_their_objects(client):
    stored = [{"city": "Bern", "age": 30}, {"city": "Bern", "age": 40}]
    assert updated(client, list[DataUser], stored, lambda users: users[1:]) == stored[1:]
    with pytest.raises(kvorum.BadRequest, match="'age'"):
        updated(client, list[DataUser], stored, lambda _: [DataUser("Bern")])


def test_unknown_fields_follow_an_object_that_has_moved(client):
    def move(homes):
        return {"now": DataUser("Basel"), "before": homes["now"]}

    result = updated(client, dict[str, DataUser], {"now": {"city": "Bern", "zip": 3000}}, move)
    assert result == {"now": {"city": "Basel"}, "before": {"city": "Bern", "zip": 3000}}


def test_elements_of_a_set_that_cannot_be_traced_are_refused(client):
    gifts = [{"item": "pen", "due": f"2027-01-0{day}T12:00:00+00:00", "tax": day} for day in (1, 2)]
    with pytest.raises(kvorum.BadRequest, match="'tax'"):
        updated(client, Order, {"gifts": gifts}, lambda order: order)


def test_stored_alias_in_a_replaced_item_is_not_an_unknown_field(client):
    class User(pydantic.BaseModel):
        city: str = pydantic.Field(alias="town")

    result = updated(client, list[User], [{"town": "Bern"}], lambda _: [User(town="Basel")])
    assert result == [{"city": "Basel"}]


@pytest.mark.parametrize("extra", [{}, {"tax": 1}], ids=["all_known", "unknown"])
def test_work_of_an_update_grows_linearly_with_a_list(client, extra):
    def calls(count):
        due = "2027-01-05T12:00:00+00:00"  # The model writes this with a Z.
        lines = [{"item": str(number), "due": due, **extra} for number in range(count)]
        with cProfile.Profile() as profile:
            updated(client, Order, {"lines": lines, "gifts": lines}, lambda order: order)
        return sum(entry.callcount for entry in profile.getstats())

    assert calls(400) < 5 * calls(100)


def test_unknown_fields_follow_the_elements_of_a_set(client):
    stored = {"gifts": [{"item": str(number), "tax": number} for number in range(20)]}
    result = updated(client, Order, stored, lambda order: order)
    assert {gift["item"]: gift["tax"] for gift in result["gifts"]} == {
        str(number): number for number in range(20)
    }


def test_removed_entry_of_a_dict_is_not_taken_for_an_unknown_field(client):
    stored = {"parcels": {"a": {"item": "book", "tax": 1}, "b": {"item": "pen", "tax": 2}}}
    result = updated(client, Order, stored, lambda _: Order(parcels={"b": Line("pen", 3)}))
    assert result["parcels"] == {"b": {"item": "pen", "count": 3, "due": None, "tax": 2}}


def test_stored_alias_does_not_override_the_result(client):
    class User(pydantic.BaseModel):
        city: str = pydantic.Field(alias="town")

    result = updated(client, User, {"town": "Bern", "age": 30}, lambda _: User(town="Basel"))
    assert result == {"city": "Basel", "age": 30}


def test_field_that_is_reset_to_an_omitted_default_stays_reset(client):
    class User(msgspec.Struct, omit_defaults=True):
        city: str = ""

    assert updated(client, User, {"city": "Bern", "age": 30}, lambda _: User()) == {"age": 30}
