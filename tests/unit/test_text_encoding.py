"""Decoding of text files and environment variables as common editors save them."""

import pytest

from kvorum.text_encoding import as_utf8, bare

TEXT = '{"name": "Zoë 🛒"}'


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_marked_text_becomes_plain_utf_8(encoding: str) -> None:
    assert as_utf8(TEXT.encode(encoding)) == TEXT.encode()


def test_the_other_byte_order_is_known_by_its_mark() -> None:
    assert as_utf8(b"\xfe\xff" + TEXT.encode("utf-16-be")) == TEXT.encode()


def test_half_a_character_is_refused() -> None:
    with pytest.raises(UnicodeDecodeError):
        as_utf8(TEXT.encode("utf-16")[:-1])


@pytest.mark.parametrize("given", ["a b", "a b\r", '"a b"\r\n', " 'a b' ", '" a b "'])
def test_what_an_env_file_leaves_around_a_value_is_taken_off(given: str) -> None:
    assert bare(given) == "a b"


@pytest.mark.parametrize("given", ['"', "\"a'", 'a"b"'])
def test_quotes_that_are_no_pair_stay(given: str) -> None:
    assert bare(given) == given
