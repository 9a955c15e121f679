"""Which attribute values count as equal. Other endpoints do not normalize them as kvorum does."""

import pytest

from kvorum.dynamodb.move.remote.equality import canonical


@pytest.mark.parametrize(
    ("left", "right"),
    [
        ({"N": "1.50"}, {"N": "15e-1"}),
        ({"N": "-0"}, {"N": "0.0"}),
        ({"NS": ["10", "2.0"]}, {"NS": ["2", "1E+1"]}),
        ({"L": [{"BS": [b"a", b"b"]}]}, {"L": [{"BS": [b"b", b"a"]}]}),
        (
            {"M": {"a": {"SS": ["x", "y"]}, "b": {"N": "1"}}},
            {"M": {"b": {"N": "1.0"}, "a": {"SS": ["y", "x"]}}},
        ),
    ],
)
def test_numbers_are_compared_by_value_and_sets_in_any_order(left, right):
    assert canonical(left) == canonical(right)


def test_values_that_look_alike_differ():
    values = [
        {"N": "1"},
        {"N": "1." + "0" * 36 + "1"},
        {"S": "1"},
        {"B": b"1"},
        {"BOOL": True},
        {"NULL": True},
        {"NS": ["1", "2"]},
        {"L": [{"N": "1"}, {"N": "2"}]},
        {"L": [{"N": "2"}, {"N": "1"}]},
        {"L": []},
        {"M": {}},
        None,
    ]
    assert len({repr(canonical(value)) for value in values}) == len(values)
