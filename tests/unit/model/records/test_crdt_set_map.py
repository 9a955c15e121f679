"""A change of many elements makes a bounded number of passes over the record."""

import pytest

from kvorum.model.quorum import Resolution
from kvorum.model.records import crdt_set_map
from kvorum.model.records.crdt_set_map import (
    SEARCHED_NAMES_MAX,
    apply_element_change,
    decode_change,
    encode_element_write,
)
from kvorum.model.records.record import split_values
from tests.golden.samples import BOOK, PEN, WALL, put_id


class SearchedRecord(bytes):
    searches = 0

    def __contains__(self, name):
        self.searches += 1
        return super().__contains__(name)


def added(record, prefix, count, dot):
    change = b"".join(encode_element_write(b"", b"%s-%d" % (prefix, n)) for n in range(count))
    elements = decode_change(change, Resolution.SET)
    return apply_element_change(
        record, b"", Resolution.SET, elements, dot, WALL, 0, put_id(1), WALL
    )[0]


@pytest.mark.pure
@pytest.mark.parametrize("count", [1, SEARCHED_NAMES_MAX, 1_000])
def test_large_addition_does_not_search_the_record_for_each_element(count, monkeypatch):
    record = SearchedRecord(added(b"", b"old", 100, BOOK[:16]))
    result = added(record, b"new", count, PEN[:16])
    assert record.searches == (0 if count > SEARCHED_NAMES_MAX else count)
    assert len(split_values(result)) == 100 + count

    monkeypatch.setattr(crdt_set_map, "SEARCHED_NAMES_MAX", 1_000)
    assert added(record, b"new", count, PEN[:16]) == result
