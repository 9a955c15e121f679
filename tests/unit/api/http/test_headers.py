"""Tests for parsing the HTTP headers for ETags, content negotiation and the host."""

import pytest

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.headers import (
    accepts,
    accepts_gzip,
    etag_matches,
    is_local_host,
    is_plain,
    require_json,
    without_authority,
)

JSON = b"application/json"
MULTIPART = b"multipart/mixed"


def test_etags_are_compared_weakly() -> None:
    etag = b'W/"abc"'
    for condition in (
        b'W/"abc"',
        b'"abc"',
        b"*",
        b' "x" , W/"abc"',
        b'"abc", "y"',
        b'W/"abc-gzip"',
    ):
        assert etag_matches(condition, etag)
    assert etag_matches(b'"abc-br"', b'"abc-br"')
    for condition in (b'"abcd"', b'"abc-x"', b"abc", b'W/"x", "y"', b"", b'"*"'):
        assert not etag_matches(condition, etag)


@pytest.mark.parametrize(
    ("header", "wanted"),
    [
        (None, False),
        (b"*/*", False),
        (b"", False),
        (b"application/json", True),
        (b"APPLICATION/JSON;charset=utf-8", True),
        (b"application/*", True),
        (b"application/json;q=0.5, multipart/mixed", False),
        (b"application/json, multipart/mixed;q=0.5", True),
        (b"application/json;q=0", False),
        (b"multipart/mixed, */*;q=0.1", False),
        (b"text/html, application/json;q=nonsense", False),
        (b"application/json;q=nan", False),
    ],
)
def test_json_is_chosen_if_accept_header_prefers_it(header: bytes | None, wanted: bool) -> None:
    assert accepts(header, JSON, MULTIPART) == wanted


@pytest.mark.parametrize(
    ("header", "wanted"),
    [
        (None, False),
        (b"gzip", True),
        (b"br, gzip;q=0.1", True),
        (b"gzip;q=0", False),
        (b"*", True),
        (b"*;q=0", False),
        (b"gzip;q=0, *", False),
        (b"identity", False),
        (b"x-gzipped", False),
    ],
)
def test_gzip_is_chosen_if_accept_encoding_allows_it(header: bytes | None, wanted: bool) -> None:
    assert accepts_gzip(header) == wanted


def test_json_content_type_is_required_from_browsers() -> None:
    require_json({b"content-type": b"Application/JSON; charset=utf-8", b"origin": b"null"})
    form = {b"content-type": b"application/x-www-form-urlencoded"}
    require_json(form)
    require_json({})
    for headers in (
        {b"origin": b"http://127.0.0.1:7480"},
        {b"content-type": b"text/plain", b"sec-fetch-site": b"cross-site"},
        {**form, b"origin": b"null"},
        {b"content-type": b"text/csv"},
        {b"content-type": JSON, b"content-encoding": b"gzip"},
    ):
        with pytest.raises(HttpProblem) as raised:
            require_json(headers)
        assert raised.value.code == "unsupported_media_type"


LOCAL = [
    b"localhost", b"LOCALHOST:7480", b"localhost.", b"a.localhost", b"127.0.0.1:7480", b"192.0.2.7",
    b"[::1]:7480", b"[::1]",
]  # fmt: skip
FOREIGN = [
    b"", b"\xff", b"evil.example", b"evil.example:7480", b"localhost.evil.example",
    b"127.0.0.1.evil.example", b"evil.example#localhost", b"localhost:x", b"localhost:7490:1",
    b"[localhost]", b"[::1", b"[::1]x", b"127.0.0.1@evil.example", b"user@localhost",
]  # fmt: skip


@pytest.mark.parametrize("host", [*LOCAL, *FOREIGN])
def test_only_localhost_names_and_ip_addresses_count_as_local_hosts(host: bytes) -> None:
    assert is_local_host(host) == (host in LOCAL)


def test_plain_text_check_rejects_control_and_non_ascii_characters() -> None:
    assert is_plain(b"text/plain")
    assert not is_plain(b"text\r\nx")
    assert not is_plain(b"text\x00")
    assert not is_plain(b"\xc3\xa9")


@pytest.mark.parametrize(
    ("target", "host", "path"),
    [
        (b"/tables?x=http://y/", b"", b"/tables?x=http://y/"),
        (b"http://node:1/tables/t?x", b"node:1", b"/tables/t?x"),
        (b"HTTP://node", b"node", b"/"),
        (b"https://[::1]:7480?x=/", b"[::1]:7480", b"/?x=/"),
        (b"ftp://node/x", b"", b"ftp://node/x"),
        (b"*", b"", b"*"),
    ],
)
def test_absolute_form_target_is_split_into_host_and_path(
    target: bytes, host: bytes, path: bytes
) -> None:
    assert without_authority(target) == (host, path)
