"""``values=`` with dataclasses, msgspec structs and pydantic models."""

import pickle
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from typing import Any, Generic, NamedTuple, TypedDict, TypeVar
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

import kvorum
from kvorum.testing import Cluster

T = TypeVar("T")
NOON = datetime(2024, 5, 17, 12, tzinfo=UTC)


@dataclass(frozen=True)
class DataOrder:
    total: Decimal
    placed: datetime
    count: int = 1


class StructOrder(msgspec.Struct, frozen=True):
    total: Decimal
    placed: datetime
    count: int = 1


class PydanticOrder(pydantic.BaseModel, frozen=True):
    total: Decimal
    placed: datetime
    count: int = 1


@pydantic.dataclasses.dataclass(frozen=True)
class PydanticDataOrder:
    total: Decimal
    placed: datetime
    count: int = 1


@dataclass
class Page(Generic[T]):
    items: list[T]


each_model = pytest.mark.parametrize(
    "model", [DataOrder, StructOrder, PydanticOrder, PydanticDataOrder]
)


@pytest.fixture(scope="module")
def client() -> Iterator[kvorum.Client]:
    with Cluster(), kvorum.connect() as client:
        client.create_table("sets", resolution="set")
        client.create_table("maps", resolution="map")
        yield client


@each_model
def test_model_is_stored_as_json_and_read_back(client, model):
    order = model(total=Decimal("9.50"), placed=NOON)
    orders = client.table("default", values=model)
    orders["a"] = order
    found = orders.get("a")
    assert (found.value, found.siblings[0].content_type) == (order, "application/json")
    assert pickle.loads(pickle.dumps(found)) == found
    stored = client.table("default", values=kvorum.JSON)["a"]
    assert stored == {"total": "9.50", "placed": "2024-05-17T12:00:00Z", "count": 1}


@each_model
def test_sets_and_maps_hold_models(client, model):
    order, key = model(total=Decimal(3), placed=NOON), model.__name__
    client.sets("sets", values=model)[key].add(order)
    client.maps("maps", values=model)[key]["last"] = order
    assert client.sets("sets", values=model)[key].read() == {order}
    assert client.maps("maps", values=model)[key].read() == {"last": order}


@each_model
def test_value_of_another_schema_version_is_read(client, model):
    client.table("default")["a"] = b'{"total":"1","placed":"2024-05-17T12:00:00Z","gone":1}'
    assert client.table("default", values=model)["a"] == model(total=Decimal(1), placed=NOON)


@each_model
@pytest.mark.parametrize(
    "data", [b"\xff", b"null", b'{"total":"1"}', b'{"total":"1","placed":"yesterday"}']
)
def test_stored_value_that_does_not_fit_raises_undecodable_value(client, model, data):
    client.table("default")["bad"] = data
    found = client.table("default", values=model).get("bad")
    with pytest.raises(kvorum.UndecodableValue) as caught:
        _ = found.value
    assert (caught.value.key, caught.value.data) == ("bad", data)


@pytest.mark.parametrize(
    ("model", "value", "text"),
    [
        (DataOrder, {"total": 1}, "DataOrder, not dict"),
        (DataOrder, DataOrder(Decimal(1), NOON, "two"), r"could not be read back.*\$\.count"),
        (StructOrder, StructOrder(Decimal(1), None), r"could not be read back.*\$\.placed"),
        (PydanticOrder, PydanticOrder.model_construct(total=1), "could not be read back"),
        (Page[int], Page([object()]), "cannot be encoded"),
    ],
)
def test_invalid_instance_is_not_written(client, model, value, text):
    with pytest.raises(kvorum.BadRequest, match=text):
        client.table("default", values=model)["never"] = value
    assert "never" not in client.table("default")


def test_generic_model_decodes_nested_models(client):
    pages = client.table("default", values=Page[DataOrder])
    pages["a"] = page = Page([DataOrder(Decimal(1), NOON)])
    assert pages["a"] == page


def test_pydantic_aliases_and_computed_fields_survive_a_round_trip(client):
    class User(pydantic.BaseModel, extra="forbid"):
        first_name: str = pydantic.Field(alias="firstName")
        city: str = pydantic.Field("", serialization_alias="town")

        @pydantic.computed_field
        def initial(self) -> str:
            return self.first_name[0]

    users = client.table("default", values=User)
    users["a"] = User(firstName="Ann", city="Bern")
    assert (users["a"].first_name, users["a"].city) == ("Ann", "Bern")
    client.table("default")["a"] = b'{"firstName":"Ben"}'
    assert users["a"].first_name == "Ben"


def test_pydantic_secret_is_not_silently_replaced_by_its_mask(client):
    class Masked(pydantic.BaseModel):
        token: pydantic.SecretStr
        note: str = "**********"

    class Revealed(Masked):
        @pydantic.field_serializer("token", when_used="json")
        def reveal(self, token: pydantic.SecretStr) -> str:
            return token.get_secret_value()

    with pytest.raises(kvorum.BadRequest, match="field_serializer"):
        client.table("default", values=Masked)["a"] = Masked(token="abc")
    logins = client.table("default", values=Revealed)
    logins["a"] = Revealed(token="abc")
    assert logins["a"].token.get_secret_value() == "abc"


@dataclass
class Undefined:
    field: "Missing"  # noqa: F821


@dataclass
class Ambiguous:
    field: DataOrder | Page[int]


@pytest.mark.parametrize(
    ("values", "text"),
    [
        (object, "values=object: must be kvorum.TEXT"),
        (int | None, "must be kvorum.TEXT"),
        (list[Ambiguous], "cannot be stored as JSON"),
        (Page([]), "not an instance of Page"),
        (Undefined, "cannot be stored as JSON.*Missing"),
        (Ambiguous, "cannot be stored as JSON"),
    ],
)
def test_unusable_class_is_refused_when_the_table_is_opened(client, values: Any, text):
    with pytest.raises(kvorum.BadRequest, match=text):
        client.table("default", values=values)


def test_set_refuses_an_unhashable_model(client):
    with pytest.raises(kvorum.BadRequest, match="frozen=True"):
        client.sets("sets", values=Page)


def test_dataclasses_work_without_pydantic():
    program = """
import dataclasses, sys
sys.modules["pydantic"] = None
from kvorum.client.arguments import codec_of
Point = dataclasses.make_dataclass("Point", [("x", int)])
assert codec_of(Point).encoded(Point(1)) == b'{"x":1}'
"""
    subprocess.run([sys.executable, "-c", program], check=True)


class Product(pydantic.BaseModel, defer_build=True):
    id: str = pydantic.Field("", alias="ref")
    external_id: str = pydantic.Field("", validation_alias=pydantic.AliasChoices("id", "other"))


class Shelf(pydantic.BaseModel):
    products: dict[str, Product]


def test_alias_that_is_the_name_of_another_field_does_not_mix_up_the_fields(client):
    product = Product(ref="ours", id="theirs")
    for value in (product, Shelf(products={"ref": product})):
        table = client.table("default", values=type(value))
        table["a"] = value
        assert table["a"] == value
    client.table("default")["a"] = b'{"ref": "ours", "id": "theirs"}'
    assert client.table("default", values=Product)["a"] == product


class RushOrder(PydanticOrder, frozen=True):
    courier: str = "bike"


@dataclass
class Price:
    cents: int

    def __post_init__(self) -> None:
        self.cents *= 100


class Limit(pydantic.BaseModel):
    most: float | None = None
    note: str = pydantic.Field("", exclude=True)


@pytest.mark.parametrize(
    ("model", "value", "path"),
    [
        (PydanticOrder, RushOrder(total=1, placed=NOON), "$"),
        (Limit, Limit(most=float("inf")), "$.most"),
        (Limit, Limit(note="lost"), "$.note"),
        (Price, Price(2), "$.cents"),
        (Page[Price], Page([Price(0), Price(2)]), "$.items.1.cents"),
        (Page[float | None], Page([float("nan")]), "$.items.0"),
        (Page[Any], Page([NOON]), "$.items.0"),
        (Page[Any], Page([{1: "a"}]), "$.items.0"),
    ],
)
def test_value_that_would_be_read_back_changed_is_not_written(client, model, value, path):
    with pytest.raises(kvorum.BadRequest) as refused:
        client.table("default", values=model)["never"] = value
    assert f"`{path}`" in str(refused.value)
    assert "never" not in client.table("default")


def test_unchanged_value_is_written_even_if_it_does_not_compare_equal(client):
    @dataclass(eq=False)
    class Reading:
        level: Decimal
        at: datetime

    repeated_hour = datetime(2024, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Zurich"))
    readings = client.table("default", values=Reading)
    readings["a"] = Reading(Decimal("NaN"), repeated_hour)
    assert readings["a"].level.is_nan()
    assert readings["a"].at.timestamp() == repeated_hour.timestamp()


class Address(TypedDict):
    city: str


class Point(NamedTuple):
    x: int
    y: int


class Color(Enum):
    RED = "red"


@pytest.mark.parametrize(
    ("values", "valid", "invalid"),
    [
        (int, 10**30, True),
        (int, -3, 1.0),
        (float, 0.1, float("nan")),
        (float, 3, "3"),
        (bool, False, 0),
        (str, "ü", b"a"),
        (bytes, b"\xff", "a"),
        (Decimal, Decimal("0.10000000000000000001"), Decimal("NaN")),
        (datetime, NOON, NOON.date()),
        (Color, Color.RED, "red"),
        (dict, {"a": [1]}, {1: 2}),
        (dict[int, str], {1: "a"}, {"a": 1}),
        (set[str], {"a", "b"}, ["a"]),
        (tuple[int, str], (1, "a"), (1, 2)),
        (Address, {"city": "Oslo"}, {"city": "Oslo", "zip": 1}),
        (Point, Point(1, 2), Point(1, "2")),
        (list[DataOrder], [DataOrder(Decimal(1), NOON)], [{"total": 1}]),
        (dict[str, list[PydanticOrder]], {"a": [PydanticOrder(total=1, placed=NOON)]}, {"a": [1]}),
    ],
    # The text of a set depends on the hash seed, and parallel workers must collect the same names.
    ids=lambda value: str(sorted(value) if isinstance(value, set) else value),
)
def test_standard_type_is_read_back_and_validated(client, values: Any, valid: Any, invalid: Any):
    table = client.table("default", values=values)
    table["typed"] = valid
    with pytest.raises(kvorum.BadRequest):
        table["typed"] = invalid
    assert table["typed"] == valid


@pytest.mark.parametrize("values", [int, float, Decimal])
def test_number_type_works_with_add_and_update(client, values: Any):
    client.create_table("stock", resolution="atomic")
    stock = client.table("stock", values=values)
    stock["lamp"] = values(5)
    total = stock.add("lamp", -1).value
    assert (total, type(total)) == (4, values)
    assert stock.update("lamp", lambda found: 2 * found[0]).value == 8


def test_fraction_is_not_added_to_an_integer(client):
    client.create_table("stock", resolution="atomic")
    stock = client.table("stock", values=int)
    stock["lamp"] = 5
    with pytest.raises(kvorum.BadRequest):
        stock.add("lamp", 0.5)
    assert stock["lamp"] == 5
