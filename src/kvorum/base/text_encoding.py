"""Conversions for text files, environment variables and base64url.

Editors on some systems save text as UTF-16, or with a byte-order mark. Contexts, cursors and keys
are shown as base64url without padding (RFC 4648, section 5).
"""

from binascii import a2b_base64, b2a_base64
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from typing import Final

UTF16_MARKS: Final = (BOM_UTF16_LE, BOM_UTF16_BE)
_TO_URL: Final = bytes.maketrans(b"+/", b"-_")
_FROM_URL: Final = bytes.maketrans(b"-_", b"+/")


def to_base64url(data: bytes) -> bytes:
    """Encode bytes as base64url without padding."""
    return b2a_base64(data, newline=False).translate(_TO_URL).rstrip(b"=")


def from_base64url(text: bytes) -> bytes:
    """Decode base64url with or without padding. Raises ``ValueError`` if the text is invalid."""
    if b"+" in text or b"/" in text:
        raise ValueError("it is base64, not base64url")
    # urlsafe_b64decode is not used, because it silently skips invalid characters.
    plain = text.rstrip(b"=").translate(_FROM_URL)
    return a2b_base64(plain + b"=" * (-len(plain) % 4), strict_mode=True)


def as_utf8(data: bytes) -> bytes:
    """Convert text to UTF-8 without a byte-order mark.

    Text without such a mark is returned unchanged.

    Raises ``UnicodeDecodeError`` if the text has a UTF-16 byte-order mark but is not valid UTF-16.
    """
    if data.startswith(UTF16_MARKS):
        return data.decode("utf-16").encode()
    return data.removeprefix(BOM_UTF8)


def cut_text(data: bytes, length: int) -> bytes:
    """Truncate bytes to at most ``length``, without splitting a UTF-8 character."""
    end = length
    while end > length - 3 and data[end : end + 1] and data[end] & 0xC0 == 0x80:
        end -= 1  # Skip back over a continuation byte. A character has at most three of them.
    return data[:end]


def bare(text: str) -> str:
    """Strip surrounding quotes and whitespace from the value of an environment variable.

    Docker and systemd can pass on the quotes, spaces and carriage returns of an ``.env`` file
    unchanged.
    """
    text = text.strip()
    inner = text[1:-1]
    if text[:1] in ("'", '"') and text == text[0] + inner + text[0] and text[0] not in inner:
        return inner.strip()
    return text
