"""The names and encodings that ``kvorum export`` writes, and that an import reads.

Both formats are lossless. In CSV, the last column, ``encoding``, describes any cells that are not
plain text. For example, ``base64 value`` means that the value is base64-encoded, and ``quoted``
means that cells that a spreadsheet would interpret as formulas are prefixed with a single quote.
A formula that ``quoted`` does not cover, such as one after a space, is written in base64.
"""

import re
from base64 import b64decode
from typing import Final, Literal

FormatName = Literal["jsonl", "csv"]
CELLS: Final = ("key", "sort_key", "value")  # The columns that can contain arbitrary bytes.
CONTENT_TYPE: Final = "content_type"
QUOTED: Final = "quoted"
BASE64: Final = "base64"
NEVER: Final = "never"  # In the column ``expires_at``.
_ENCODING_WORDS: Final = frozenset((*CELLS, CONTENT_TYPE, BASE64, QUOTED))
_QUOTED: Final = re.compile(r"'+[=+\-@\t\r]")


def without_quote(cell: str) -> str:
    """Remove the leading quote that was added to escape a spreadsheet formula, if there is one."""
    return cell[1:] if cell[:1] == "'" and _QUOTED.match(cell) else cell


def cell_bytes(name: str, cell: str, encoding: str) -> bytes:
    """Decode the cell of column ``name``, as described by the row's ``encoding`` column."""
    words = encoding.split()
    if words and not _ENCODING_WORDS.issuperset(words):
        raise ValueError(
            f"the encoding column contains {encoding!r}, but `kvorum export` never writes this "
            "encoding"
        )
    if QUOTED in words:
        cell = without_quote(cell)
    if name not in words:
        return cell.encode()
    try:
        return b64decode(cell, validate=True)
    except ValueError:
        raise ValueError(
            f"{name} is not valid base64, although the encoding column says that it is base64"
        ) from None
