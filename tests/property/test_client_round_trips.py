"""Whatever the client accepts, it can read back, with every type of table and every codec."""

import itertools
import json
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import msgspec
import pydantic
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

import kvorum
from kvorum.client.arguments import BYTES
from kvorum.testing import Cluster

pytestmark = pytest.mark.long


@dataclass(frozen=True)
class Frozen:
    content: Any


class Struct(msgspec.Struct, frozen=True):
    content: Any


class Model(pydantic.BaseModel, frozen=True):
    content: Any


OWN = kvorum.Codec(lambda value: json.dumps(value).encode(), json.loads, "text/x-own")
CODECS = {
    "bytes": BYTES,
    "text": kvorum.TEXT,
    "json": kvorum.JSON,
    "own": OWN,
    "dataclass": Frozen,
    "struct": Struct,
    "pydantic": Model,
}
TEXTS = st.text(st.characters(exclude_categories=()), max_size=4)  # With lone surrogates.
CONTENTS = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | TEXTS | st.binary(max_size=4),
    lambda inner: (
        st.lists(inner, max_size=2) | st.tuples(inner) | st.dictionaries(TEXTS, inner, max_size=2)
    ),
    max_leaves=3,
)
KEYS = (f"key {number}/" for number in itertools.count())


@pytest.fixture(scope="module")
def client():
    with Cluster(1), kvorum.connect() as client:
        for resolution in ("siblings", "lww", "atomic", "set", "map", "counter"):
            client.create_table(resolution, resolution=resolution)
        yield client


def stored_form(value):
    """Return a value as JSON stores it, which has no tuples."""
    if isinstance(value, Frozen | Struct | Model):
        return stored_form(value.content)
    return value if isinstance(value, bytes) else json.dumps(value)


@pytest.mark.parametrize("codec", CODECS)
@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic", "set", "map"])
@settings(max_examples=20)
@given(content=CONTENTS)
@example(content={"sku": "lamp"})
@example(content=["a", ["b"]])
@example(content="text")
@example(content=b"")
def test_value_is_refused_or_read_back(client, resolution, codec, content):
    values, key = CODECS[codec], next(KEYS)
    value = values(content=content) if isinstance(values, type) else content
    written = []
    with suppress(kvorum.BadRequest):
        if resolution == "set":
            client.sets("set", values=values)[key].add(value)
        elif resolution == "map":
            client.maps("map", values=values)[key]["field"] = value
        else:
            client.table(resolution, values=values).set(key, value)
        written.append(stored_form(value))
    assert written or content != "text" or codec == "bytes", "ordinary values are accepted"
    if resolution == "set":
        read = client.sets("set", values=values)[key].read()
    elif resolution == "map":
        read = client.maps("map", values=values)[key].read().values()
    else:
        read = client.table(resolution, values=values).get(key).values
    assert [*map(stored_form, read)] == written


@pytest.mark.parametrize("codec", CODECS)
@settings(max_examples=10)
@given(number=st.integers() | st.floats() | st.decimals(-9, 9, places=2))
@example(number=1)
def test_sum_is_refused_or_read_back(client, codec, number):
    table, key = client.table("atomic", values=CODECS[codec]), next(KEYS)
    written = []
    with suppress(kvorum.BadRequest):
        written.append(table.add(key, number).value)
    assert [*table.get(key).values] == written


@given(amounts=st.lists(st.integers(-(2**64), 2**64) | st.just(2**63 - 1), max_size=3))
def test_counter_is_the_sum_of_the_accepted_amounts(client, amounts):
    counter, total = client.counters("counter")[next(KEYS)], 0
    for amount in amounts:
        with suppress(kvorum.Refused):
            counter.add(amount)
            total += amount
    assert counter.read() == total
