"""Tests for encoding causal contexts, put ids and content types in HTTP headers."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.api.http.errors import HttpProblem
from kvorum.api.rest.headers import PutId, decode_context, parse_put_id, stored_content_type
from kvorum.base.text_encoding import from_base64url, to_base64url


@given(st.binary(min_size=1, max_size=100))
def test_context_round_trips_through_base64url(context: bytes) -> None:
    text = to_base64url(context)
    assert b"=" not in text
    assert decode_context(text) == context
    assert from_base64url(text + b"=" * (-len(text) % 4)) == context


@pytest.mark.parametrize(
    "text", [b"", b"=", b"a", b"ab c", b"ab+/", b"ab\n", b"a.b", b"\xff\xff", b"!!!!", b"abc*"]
)
def test_malformed_context_is_rejected(text: bytes) -> None:
    with pytest.raises(HttpProblem) as raised:
        decode_context(text)
    assert raised.value.code == "bad_context"


@given(st.binary(min_size=8, max_size=8), st.integers(0, (1 << 64) - 1), st.integers(0, 10**15 - 1))
def test_put_id_round_trips_through_text(client: bytes, counter: int, milliseconds: int) -> None:
    put_id = PutId(client, counter, milliseconds * 1000)
    assert parse_put_id(str(put_id).encode()) == put_id


def test_put_id_text_contains_the_time_and_the_client_and_the_counter() -> None:
    put_id = PutId(b"client 1", 258, 1_767_225_600_000_123)
    assert str(put_id) == "1767225600000-636c69656e7420310201000000000000"


@pytest.mark.parametrize(
    "text",
    [
        b"", b"-", b"1-", b"1" * 16 + b"-" + b"0" * 32, b"x-" + b"0" * 32, b"1-" + b"0" * 31,
        b"1-" + b"0" * 33, b"1-" + b"g" * 32, b"-1-" + b"0" * 32, b"1" + b"0" * 32,
        b"1.5-" + b"0" * 32, b"1-" + b"0" * 30 + b"\xff\xff",
    ],
)  # fmt: skip
def test_malformed_put_id_is_rejected(text: bytes) -> None:
    with pytest.raises(HttpProblem) as raised:
        parse_put_id(text)
    assert raised.value.code == "bad_header"


def test_content_type_is_stored_only_if_valid_as_header_value() -> None:
    assert stored_content_type({}) == b""
    assert stored_content_type({b"content-type": b"text/plain; charset=utf-8"}) == (
        b"text/plain; charset=utf-8"
    )
    for headers in (
        {b"content-type": b"x" * 256},
        {b"content-type": b"text/\xffplain"},
        {b"content-encoding": b"gzip"},
    ):
        with pytest.raises(HttpProblem):
            stored_content_type(headers)
    assert stored_content_type({b"content-encoding": b"identity"}) == b""
