"""Decoding of text files and environment variables as common editors save them."""

import pytest

from kvorum.base.text_encoding import as_utf8, bare

TEXT = '{"name": "Zoë 🛒"}'


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-32"])
def test_text_with_or_without_byte_order_mark_is_converted_to_utf_8(encoding: str) -> None:
    assert as_utf8(TEXT.encode(encoding)) == TEXT.encode()


def test_big_endian_utf_16_is_detected_by_its_byte_order_mark() -> None:
    assert as_utf8(b"\xfe\xff" + TEXT.encode("utf-16-be")) == TEXT.encode()


def test_truncated_utf_16_character_is_rejected() -> None:
    with pytest.raises(UnicodeDecodeError):
        as_utf8(TEXT.encode("utf-16")[:-1])


@pytest.mark.parametrize("given", ["a b", "a b\r", '"a b"\r\n', " 'a b' ", '" a b "'])
def test_quotes_and_whitespace_around_a_value_are_stripped(given: str) -> None:
    assert bare(given) == "a b"


@pytest.mark.parametrize("given", ['"', "\"a'", 'a"b"'])
def test_unpaired_quotes_are_kept(given: str) -> None:
    assert bare(given) == given
