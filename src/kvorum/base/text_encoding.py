"""Conversions for text files, environment variables and base64url.

Editors on some systems save text as UTF-16, or with a byte-order mark. Contexts, cursors and keys
are shown as base64url without padding (RFC 4648, section 5).
"""

from binascii import a2b_base64, b2a_base64
from typing import Final

# The results of ``encoding_of`` for text that begins with a byte-order mark. Input that may be
# binary is converted only if it has such a mark.
MARKED_WIDE_ENCODINGS: Final = ("utf-16", "utf-32")
MARKED_ENCODINGS: Final = ("utf-8-sig", *MARKED_WIDE_ENCODINGS)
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


def encoding_of(head: bytes) -> str:
    """Return the encoding of a text, UTF-8, UTF-16 or UTF-32, from its first four bytes.

    Code pages are never guessed, because a wrong guess would silently change keys and values.
    """
    from json import detect_encoding  # Imported here, so that ``import kvorum`` stays fast.

    return detect_encoding(head)


def as_utf8(data: bytes) -> bytes:
    """Convert text to UTF-8 without a byte-order mark. Raises ``UnicodeDecodeError``.

    Text that needs no conversion is neither copied nor validated.
    """
    encoding = encoding_of(data)
    return data if encoding == "utf-8" else data.decode(encoding).encode()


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
