"""Tests for parsing a request target into a route, a key and query parameters."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.query_string import parse_query
from kvorum.api.rest.query_options import NO_OPTIONS, PUT_OPTIONS, READ_OPTIONS, parse_options
from kvorum.api.rest.url_parsing import (
    BATCH,
    INDEX,
    KEY,
    KEYS,
    OPENAPI,
    TABLE,
    TABLES,
    parse_target,
    percent_decoded,
)
from kvorum.wire.client_frames import DEFAULT


@pytest.mark.parametrize(
    ("target", "route", "table", "key", "sort_key", "query"),
    [
        (b"/", INDEX, b"", b"", b"", b""),
        (b"/?a", INDEX, b"", b"", b"", b"a"),
        (b"/openapi.json", OPENAPI, b"", b"", b"", b""),
        (b"/tables", TABLES, b"", b"", b"", b""),
        (b"/tables/t", TABLE, b"t", b"", b"", b""),
        (b"/tables/t/keys?limit=3", KEYS, b"t", b"", b"", b"limit=3"),
        (b"/tables/t/batch", BATCH, b"t", b"", b"", b""),
        (b"/tables/t/keys/k", KEY, b"t", b"k", b"", b""),
        (b"/tables/t/keys/k/s?r=1?", KEY, b"t", b"k", b"s", b"r=1?"),
        (b"/tables/t/keys/a%2Fb/%00%ff", KEY, b"t", b"a/b", b"\0\xff", b""),
        (b"/tables/t/keys/..", KEY, b"t", b"..", b"", b""),
        (b"/tables/t/keys/../keys", KEY, b"t", b"..", b"keys", b""),
        (b"/tables/t/keys/%2e%2E", KEY, b"t", b"..", b"", b""),
        (b"/tables/t/keys/%252F", KEY, b"t", b"%2F", b"", b""),
        (b"/tables/t/keys/a+b;c=d,e&f", KEY, b"t", b"a+b;c=d,e&f", b"", b""),
    ],
)
def test_request_target_is_parsed_into_its_components(
    target: bytes, route: int, table: bytes, key: bytes, sort_key: bytes, query: bytes
) -> None:
    parsed = parse_target(target)
    assert (parsed.route, parsed.table, parsed.key, parsed.sort_key, parsed.query) == (
        route,
        table,
        key,
        sort_key,
        query,
    )


@pytest.mark.parametrize(
    ("target", "code"),
    [
        (b"/nowhere", "no_route"),
        (b"//", "no_route"),
        (b"//tables", "no_route"),
        (b"/tables/", "no_route"),
        (b"/tables//keys", "no_route"),
        (b"/tables/t/", "no_route"),
        (b"/tables/t/key", "no_route"),
        (b"/tables/t/batch/x", "no_route"),
        (b"/tables/t/keys/a/b/c", "no_route"),
        (b"/TABLES", "no_route"),
        (b"/./tables", "no_route"),
        (b"/x/../tables", "no_route"),
        (b"/tables/t/keys/", "bad_path"),
        (b"/tables/t/keys//s", "bad_path"),
        (b"/tables/t/keys/k/", "bad_path"),
        (b"/tables/t/keys/%", "bad_path"),
        (b"/tables/t/keys/%2", "bad_path"),
        (b"/tables/t/keys/%2/x", "bad_path"),
        (b"/tables/t/keys/%zz", "bad_path"),
        (b"/tables/t/keys/%+1", "bad_path"),
        (b"/tables/t/keys/% 1", "bad_path"),
        (b"/tables/%/keys/k", "bad_path"),
        (b"/tables/t/keys/k#fragment", "bad_path"),
        (b"node:80", "bad_path"),
        (b"ftp://node/", "bad_path"),
    ],
)
def test_unknown_route_or_malformed_path_is_rejected(target: bytes, code: str) -> None:
    with pytest.raises(HttpProblem) as raised:
        parse_target(target)
    assert raised.value.code == code


@given(st.binary(min_size=1, max_size=40), st.binary(max_size=40))
def test_any_key_round_trips_through_percent_encoded_path(key: bytes, sort_key: bytes) -> None:
    path = b"/tables/t/keys/" + b"".join(b"%%%02x" % byte for byte in key)
    if sort_key:
        path += b"/" + b"".join(b"%%%02X" % byte for byte in sort_key)
    parsed = parse_target(path)
    assert (parsed.key, parsed.sort_key) == (key, sort_key)


@given(st.binary(max_size=60))
def test_percent_decoding_either_succeeds_or_raises_an_http_error(text: bytes) -> None:
    try:
        decoded = percent_decoded(text)
    except HttpProblem:
        assert b"%" in text
    else:
        assert len(decoded) == len(text) - 2 * text.count(b"%")


def test_query_parameters_are_decoded_and_must_be_known_and_unique() -> None:
    assert parse_query(b"a=1&b=%20x+y&&c&d=%2B=", ("a", "b", "c", "d")) == {
        "a": b"1",
        "b": b" x y",
        "c": b"",
        "d": b"+=",
    }
    for query in (b"a=1&a=2", b"b=1", b"=1", b"a=%"):
        with pytest.raises(HttpProblem):
            parse_query(query, ("a",))


def test_query_parameters_map_to_native_request_options() -> None:
    assert parse_options(b"", READ_OPTIONS) is NO_OPTIONS
    options = parse_options(b"w=2&durability=all&sloppy=false&ttl_seconds=3", PUT_OPTIONS)
    assert (options.r, options.w, options.durability, options.sloppy) == (0, 2, 3, 0)
    assert (options.ttl, options.timeout_ms) == (3_000_000, 0)
    options = parse_options(b"r=254&sloppy=1&timeout_ms=10", READ_OPTIONS)
    assert (options.r, options.w, options.durability, options.sloppy) == (254, 0, DEFAULT, 1)
    assert options.timeout_ms == 10


@pytest.mark.parametrize(
    "query",
    [
        b"r=0", b"r=255", b"r=-1", b"r=+1", b"r=1.0", b"r=", b"r=%31%00", b"r= 1", b"r=1e2",
        b"r=" + "٣".encode(), b"r=" + b"9" * 30, b"w=1", b"R=1", b"sloppy=maybe",
        b"sloppy=", b"timeout_ms=0", b"timeout_ms=86400001", b"r=1&r=1", b"ttl_seconds=5",
    ],
)  # fmt: skip
def test_invalid_query_parameters_are_rejected(query: bytes) -> None:
    with pytest.raises(HttpProblem) as raised:
        parse_options(query, READ_OPTIONS)
    assert raised.value.code == "bad_query"
