"""Text as people save it, and bytes as text.

Editors on some systems write UTF-16, or a byte-order mark. Contexts, cursors and keys are base64url
without padding, wherever they are shown (RFC 4648, section 5).
"""

from binascii import a2b_base64, b2a_base64
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from typing import Final

UTF16_MARKS: Final = (BOM_UTF16_LE, BOM_UTF16_BE)
_TO_URL: Final = bytes.maketrans(b"+/", b"-_")
_FROM_URL: Final = bytes.maketrans(b"-_", b"+/")


def to_base64url(data: bytes) -> bytes:
    """Return bytes as base64url."""
    return b2a_base64(data, newline=False).translate(_TO_URL).rstrip(b"=")


def from_base64url(text: bytes) -> bytes:
    """Return what base64url stands for, with padding or without. Raises ``ValueError``."""
    if b"+" in text or b"/" in text:
        raise ValueError("it is base64, not base64url")
    # Not urlsafe_b64decode: that passes over all other characters.
    plain = text.rstrip(b"=").translate(_FROM_URL)
    return a2b_base64(plain + b"=" * (-len(plain) % 4), strict_mode=True)


def as_utf8(data: bytes) -> bytes:
    """Return text in UTF-8 without a byte-order mark. Text that has no mark is returned as it is.

    Raises ``UnicodeDecodeError`` if the mark says UTF-16 and the text is not.
    """
    if data.startswith(UTF16_MARKS):
        return data.decode("utf-16").encode()
    return data.removeprefix(BOM_UTF8)


def cut_text(data: bytes, length: int) -> bytes:
    """Return the beginning of long bytes, cut between two characters if they are UTF-8."""
    end = length
    while end > length - 3 and data[end : end + 1] and data[end] & 0xC0 == 0x80:
        end -= 1  # Within a character, which has at most four bytes.
    return data[:end]


def bare(text: str) -> str:
    """Return the value of an environment variable without what an ``.env`` file leaves around it.

    Docker and systemd hand over quotes, spaces and the carriage return of a line as they stand.
    """
    text = text.strip()
    inner = text[1:-1]
    if text[:1] in ("'", '"') and text == text[0] + inner + text[0] and text[0] not in inner:
        return inner.strip()
    return text
