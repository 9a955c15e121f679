"""Limits: how much one user, or all clients of one table together, may ask of a node in a second.

Each limit is a register (``model/users.py``). That of a user stands under its name, that of a table
under the table's id, as a name may pass to another table. It is no part of the table's settings:
nodes compare those as they are encoded, and one of an earlier version would never agree to a
setting that it does not know. So two sides of a cut can also change a limit and a setting of one
table, and neither change is lost.
"""

import re
from collections.abc import Mapping
from typing import Annotated, Final, TypedDict

import msgspec

REQUESTS: Final = "@requests"  # stands in place of a table: how many requests
BYTES: Final = "@bytes"  # the same for the bytes of requests and answers
LIMITS: Final = (REQUESTS, BYTES)
LIMIT_NAMES: Final = {"requests": REQUESTS, "bytes": BYTES}  # as people and programs name them
RATE_MAX: Final = 1 << 53  # as whole numbers in JSON
SECOND: Final = 1_000_000
Rate = Annotated[int, msgspec.Meta(ge=0, le=RATE_MAX)]
TABLE_SUBJECT: Final = re.compile(r"@[0-9a-f]{16}")


class Limits(TypedDict, total=False):
    """Limits as people and programs name them: how much a second at each node."""

    requests: Rate
    bytes: Rate


def subject_of(table_id: bytes) -> str:
    """Return what the limits of a table stand under. No user can have such a name."""
    return f"@{table_id.hex()}"


def table_of(subject: str) -> bytes:
    """Return the id of the table whose limits stand under ``subject``; empty if it is a user."""
    return bytes.fromhex(subject[1:]) if TABLE_SUBJECT.fullmatch(subject) else b""


def limit_problem(kind: str, limit: int) -> str:
    """Return what is wrong with a limit; empty if nothing."""
    if kind in LIMITS and 0 <= limit <= RATE_MAX:
        return ""
    name = kind.removeprefix("@")
    return f"limit {name}={limit}: must be of {' or '.join(LIMIT_NAMES)}, from 0 to {RATE_MAX}"


def limit_pairs(limits: Mapping[str, int]) -> list[tuple[str, int]]:
    """Return limits as messages have them. Raises ``ValueError`` for one that there cannot be."""
    found = [(LIMIT_NAMES.get(name, name), limit) for name, limit in limits.items()]
    for kind, limit in found:
        if problem := limit_problem(kind, limit):
            raise ValueError(problem)
    return found


def limit_text(kind: str, limit: int) -> str:
    """Return one of ``LIMITS`` as people read and write it, such as ``500/s`` or ``2MB/s``."""
    if kind == REQUESTS:
        return f"{limit}/s"
    for size, unit in ((10**9, "GB"), (10**6, "MB"), (10**3, "kB")):
        if limit >= size and limit % size == 0:
            return f"{limit // size}{unit}/s"
    return f"{limit}B/s"


def limits_text(limits: Mapping[str, int]) -> str:
    """Return limits by name as people read them, such as ``500/s and 2MB/s``."""
    return " and ".join(limit_text(LIMIT_NAMES[name], limit) for name, limit in limits.items())


class Allowance:
    """The rest of one limit at a node, in millionths; below 0 after too much."""

    __slots__ = ("_at", "left")

    def __init__(self, now: int) -> None:
        self._at = now - SECOND
        self.left = 0

    def wait(self, now: int, limit: int, wanted: int) -> int:
        """Return in how many microseconds so much is there; what a second allows may add up."""
        self.left = left = min(self.left + (now - self._at) * limit, limit * SECOND)
        self._at = now
        return 0 if left >= wanted else (wanted - left) // limit + 1
