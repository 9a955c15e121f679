"""A stored sample of a table with two vector indexes, in format 1."""

import json
from base64 import b64decode
from pathlib import Path

import msgspec
import pytest

from kvorum.dynamodb.operations.leader_functions import decode_entry, decode_item, encode
from kvorum.dynamodb.operations.store.catalog import SecondaryIndex, TableRecord
from kvorum.dynamodb.operations.store.index_maintenance import (
    digest_of,
    entry_content,
    entry_key_in,
)
from kvorum.dynamodb.operations.store.vector_entries import unpacked
from kvorum.dynamodb.operations.tables.vector_definitions import vector_definition
from tests.support.fakes.vectors import vector_index

SAMPLE = json.loads((Path(__file__).parent / "vector_index_1.json").read_text())
TABLE = msgspec.json.decode(SAMPLE["description"], type=TableRecord)


def test_definitions_are_read():
    expected = [vector_index(key="tenant", filters="price"), vector_index("sharded", "COSINE")]
    assert list(map(vector_definition, TABLE.indexes)) == expected


@pytest.mark.parametrize("number", range(2))
def test_item_still_leads_to_its_stored_entry(number):
    item, stored = decode_item(SAMPLE["item"].encode()), SAMPLE["entries"][number]
    index = SecondaryIndex(TABLE.indexes[number], TABLE, b"", 0).keys
    key = entry_key_in(index, item, digest_of(TABLE.schema.key_in(item)))
    entry = decode_entry(stored["value"])
    assert [part.hex() for part in key] == stored["key"]
    assert entry.content == entry_content(index, item)
    assert unpacked(b64decode(entry.content)[:8]) == pytest.approx((0.1, -2))
    assert encode(entry).decode() == stored["value"]
