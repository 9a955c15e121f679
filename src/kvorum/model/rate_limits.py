"""Rate limits: the requests and bytes per second that each node allows a user or a table.

A user can also have a limit on *work*, which includes what a call reads but does not return. One
unit of work is a request, a further record that it reads or writes, or ``UNIT_BYTES`` of data.

Each limit is a replicated register (``model/users.py``). A user's limits are stored under the user
name. A table's limits are stored under the table id, because a name can be reused for another
table.

Limits are deliberately not part of the table settings, so that the two sides of a network partition
can change a limit and a setting of the same table without losing either change.
"""

import re
from collections.abc import Mapping
from typing import Annotated, Final, TypedDict

import msgspec

from kvorum.errors import BadRequest

# A rate limit is stored like a user's access right to a table. For a limit on the number of
# requests, this string is stored in place of the table name.
REQUESTS: Final = "@requests"
# For a limit on the bytes of requests and responses, this string is stored in place of the table
# name.
BYTES: Final = "@bytes"
WORK: Final = "@work"
# The limit on work is stored as a revoked right to a table of this name.
WORK_REGISTER: Final = "kvorum.work-limit"
UNIT_BYTES: Final = 4000
LIMITS: Final = (REQUESTS, BYTES)  # The limits that both tables and users can have.
USER_LIMITS: Final = (BYTES, WORK, REQUESTS)  # In the order in which they are checked.
# Maps the public name of each limit to the name under which it is stored.
LIMIT_NAMES: Final = {"requests": REQUESTS, "bytes": BYTES, "work": WORK}
# The highest allowed rate limit. Some JSON parsers cannot represent larger integers exactly.
RATE_MAX: Final = 1 << 53
Rate = Annotated[int, msgspec.Meta(ge=0, le=RATE_MAX)]
TABLE_SUBJECT: Final = re.compile(r"@[0-9a-f]{16}")


class Limits(TypedDict, total=False):
    """Rate limits, in requests and bytes per second. Each node enforces them separately."""

    requests: Rate
    bytes: Rate


def subject_of(table_id: bytes) -> str:
    """Return the name under which a table's limits are stored. It is never a valid user name."""
    return f"@{table_id.hex()}"


def table_of(subject: str) -> bytes:
    """Reverse ``subject_of``: return the table id, or empty bytes if this is a user name."""
    return bytes.fromhex(subject[1:]) if TABLE_SUBJECT.fullmatch(subject) else b""


def limit_error(kind: str, limit: int, kinds: tuple[str, ...] = LIMITS) -> BadRequest | None:
    """Return why a limit is invalid, or None if it is valid."""
    if kind in kinds and 0 <= limit <= RATE_MAX:
        return None
    name = kind.removeprefix("@")
    return BadRequest(
        f"limit {name}={limit}: the name must be requests or bytes (for a user, also work), "
        f"and the value from 0 to {RATE_MAX}"
    )


def limit_pairs(
    limits: Mapping[str, int], kinds: tuple[str, ...] = LIMITS
) -> list[tuple[str, int]]:
    """Convert limits to their form in messages. Raises ``ValueError`` if a limit is invalid."""
    pairs = [(LIMIT_NAMES.get(name, name), limit) for name, limit in limits.items()]
    for kind, limit in pairs:
        if problem := limit_error(kind, limit, kinds):
            raise ValueError(str(problem))
    return pairs


def limit_text(kind: str, limit: int) -> str:
    """Format a limit for display, for example as ``500/s`` or ``2MB/s``."""
    if kind == REQUESTS:
        return f"{limit}/s"
    if kind == WORK:
        return f"{limit}units/s"
    for size, unit in ((10**9, "GB"), (10**6, "MB"), (10**3, "kB")):
        if limit >= size and limit % size == 0:
            return f"{limit // size}{unit}/s"
    return f"{limit}B/s"


def limits_text(limits: Mapping[str, int]) -> str:
    """Format limits, keyed by public name, for display, for example as ``500/s and 2MB/s``."""
    return " and ".join(limit_text(LIMIT_NAMES[name], limit) for name, limit in limits.items())
