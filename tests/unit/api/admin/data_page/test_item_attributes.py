"""Formatting of DynamoDB attributes for the data page."""

from kvorum.api.admin.data_page.item_attributes import (
    ATTRIBUTES_MAX,
    VALUE_CHARACTERS_MAX,
    attributes_of,
)


def test_key_attributes_come_first_and_values_have_no_type_tags() -> None:
    digits = "12345678901234567890123456789012345678"
    item = {
        "bytes": {"B": "AP8="},
        "at": {"N": digits},
        "sets": {"L": [{"SS": ["a"]}, {"NS": ["1", "2"]}, {"BS": ["AA=="]}]},
        "map": {"M": {"yes": {"BOOL": True}, "none": {"NULL": True}, "text": {"S": 'a"b'}}},
        "user": {"S": "zoë"},
    }
    attributes = attributes_of(item, ["user", "at"])
    assert [(attribute.name, attribute.type, attribute.value) for attribute in attributes] == [
        ("user", "S", "zoë"),
        ("at", "N", digits),
        ("bytes", "B", "AP8="),
        ("map", "M", '{"none": null, "text": "a\\"b", "yes": true}'),
        ("sets", "L", '[["a"], [1, 2], ["AA=="]]'),
    ]


def test_long_values_and_wide_items_are_truncated() -> None:
    item = {f"field {number}": {"S": "x" * 5000} for number in range(500)} | {"id": {"S": "ann"}}
    key, long, *others = attributes_of(item, ["id"])
    assert not key.truncated
    assert (long.truncated, len(long.value)) == (True, VALUE_CHARACTERS_MAX)
    assert len(others) == ATTRIBUTES_MAX - 2
