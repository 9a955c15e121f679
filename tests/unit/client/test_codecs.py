"""Value codecs, and the errors for values and arguments that do not fit."""

import json
from http import HTTPStatus
from typing import Any

import pytest

import kvorum
from kvorum.client.arguments import BYTES, no_such_argument
from kvorum.client.ops.requests import decode_found
from kvorum.model.records.record import pack_value
from kvorum.wire.client_frames import FOUND, get_ok_frame
from kvorum.wire.framing import LENGTH_BYTES


def read_result(codec: kvorum.Codec[Any], *values: bytes, node: int = 1) -> kvorum.Found[Any]:
    encoded = [
        pack_value(bytes([number]) * 16, 7, 0, b"p" * 16, False, b"", value)
        for number, value in enumerate(values)
    ]
    frame = get_ok_frame(
        1, FOUND, node, bytes([node, 0]), b"context", len(values), b"".join(encoded)
    )
    return decode_found(frame[LENGTH_BYTES:], codec, b"alice")


@pytest.mark.parametrize(
    ("codec", "value", "stored"),
    [
        (kvorum.TEXT, "grün", "grün".encode()),
        (kvorum.JSON, {"theme": "grün", "size": [1, 2.5, None]}, None),
        (kvorum.JSON, None, b"null"),
        (kvorum.Codec(lambda number: b"%d" % number, int), 7, b"7"),
    ],
)
def test_codec_round_trips_a_value(codec: Any, value: Any, stored: bytes | None) -> None:
    data = codec.encoded(value)
    assert stored in (None, data)
    read = read_result(codec, data)
    assert read
    assert (read.value, read.siblings[0].value, read.data) == (value, value, (data,))
    assert repr(value) in repr(read)


@pytest.mark.parametrize(
    ("codec", "value", "text"),
    [
        (kvorum.TEXT, b"book", "must be a str, not bytes"),
        (kvorum.TEXT, "\ud800", "cannot be encoded"),
        (kvorum.JSON, b"book", "bytes is not JSON"),
        (kvorum.JSON, float("nan"), "cannot be encoded"),
        (kvorum.Codec(str, str), 7, "a value must be bytes, not str"),
    ],
)
def test_value_that_the_codec_cannot_encode_is_rejected(codec: Any, value: Any, text: str) -> None:
    with pytest.raises(kvorum.BadRequest, match=text):
        codec.encoded(value)


def test_error_for_an_undecodable_value_carries_the_raw_record() -> None:
    read = read_result(kvorum.JSON, b"[1]", b"book")
    assert read
    assert "book" in repr(read)
    with pytest.raises(
        kvorum.UndecodableValue, match=r"of key 'alice' .* Expecting value"
    ) as raised:
        _ = read.values
    assert (raised.value.data, raised.value.context, read.data) == (
        b"book",
        b"context",
        (b"[1]", b"book"),
    )


def test_equality_of_read_results_ignores_which_node_responded() -> None:
    assert read_result(BYTES, b"1") == read_result(BYTES, b"1", node=2)
    assert (
        len({read_result(BYTES, b"1"), read_result(BYTES, b"1", node=2), read_result(BYTES, b"2")})
        == 2
    )
    assert read_result(BYTES, b"1") != read_result(kvorum.JSON, b"1")
    assert not read_result(BYTES)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("ttl", r"put\(\) has no argument 'ttl': write ttl_seconds="),
        ("expire", "write ttl_seconds="),
        ("quorum", "its arguments are key, value, context, sort_key"),
    ],
)
def test_error_for_an_unknown_keyword_argument_suggests_the_right_one(name: str, text: str) -> None:
    with pytest.raises(TypeError, match=text):
        raise no_such_argument(kvorum.Table.put, {name: 5})


@pytest.mark.parametrize(
    "data",
    [
        b"1" * 40,
        b"-9223372036854775809",
        b"[-0, -0.0, 1.0, 1e2, 1e-999, 0.1234567890123456789]",
        b'{"a": 1, "b": 2, "a": 3}',
        b"[NaN, -Infinity, 1e999]",
        b'"\\ud800"',
        b"\xef\xbb\xbf1",
        '"é"'.encode("utf-16"),
    ],
)
def test_json_codec_decodes_like_the_standard_library(data):
    assert repr(kvorum.JSON.decode(data)) == repr(json.loads(data))


@pytest.mark.parametrize(
    "key", [42, 7, -1, 10**30, True, False, None, 1.5, -0.0, 1e16, 1e-7, 1e300, HTTPStatus.OK]
)
def test_json_codec_refuses_two_keys_that_get_the_same_name(key: Any) -> None:
    (name,) = json.loads(json.dumps({key: 0}))
    for fields in ({key: 1, name: 2}, {name: 1, "other": 2, key: 1}):
        for value in (fields, [0, {"cart": (fields,)}]):
            with pytest.raises(kvorum.BadRequest) as raised:
                kvorum.JSON.encoded(value)
            assert repr(name) in str(raised.value)


@pytest.mark.parametrize(
    "value",
    [
        {42: 1, "43": 2, None: 3, True: 4, 2.5: 5},
        {1: 1, "1.0": 2, "True": 3, "true": 4},
        [{42: 1}, {"42": {42: 1}}],
        {"text": '{"42":1,"42":1}', 'a"42': 1, 42: 1},
    ],
)
def test_json_codec_converts_other_keys_like_the_standard_library(value: Any) -> None:
    assert kvorum.JSON.encoded(value) == json.dumps(value, separators=(",", ":")).encode()
