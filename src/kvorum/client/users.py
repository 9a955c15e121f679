"""Users as clients see them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, Literal, NamedTuple

from kvorum.client.arguments import number, whole
from kvorum.errors import BadRequest
from kvorum.model.rate_limits import LIMITS, RATE_MAX, limit_pairs
from kvorum.model.users import Level, Register
from kvorum.wire.messages.users import UserAnswer

Right = Literal["none", "read", "write", "admin"]
UserAction = Literal["add", "set", "key", "end", "remove"]
LEVELS: Final = {level.name.lower(): level for level in Level}


class User(NamedTuple):
    """A user with its rights."""

    name: str
    rights: dict[str, str]  # by table, ``prefix*`` or ``@monitor``
    keys: tuple[int, ...]  # the numbers of those that hold
    limits: dict[str, int]  # "requests" and "bytes" a second at each node, if there are limits


class UserChanged(NamedTuple):
    """The result of a change of a user."""

    user: User | None  # None: it was removed
    key: str  # of a user that was added or got another one; it is shown only now
    unreached: tuple[int, ...]  # members that have not heard of it yet
    ca: bytes = b""  # with a key: the certificates by which its programs know the cluster, in DER


def decode_users(registers: Iterable[Register]) -> list[User]:
    users: list[User] = []
    for register in registers:
        if register.tables in LIMITS:
            users[-1].limits[register.tables.removeprefix("@")] = register.last
        elif register.tables:
            users[-1].rights[register.tables] = register.level.name.lower()
        else:
            keys = tuple(range(register.first, register.last + 1))
            users.append(User(register.user, {}, keys, {}))
    return users


def decode_change(answer: UserAnswer) -> UserChanged:
    users = decode_users(answer.users)
    user = users[0] if users else None
    return UserChanged(user, answer.key, tuple(answer.unreached), answer.ca)


def encode_rights(rights: Mapping[str, str], limits: Mapping[str, int]) -> list[tuple[str, int]]:
    """Return rights and limits as nodes take them; raises ``BadRequest`` for an unknown one."""
    unknown = [right for right in rights.values() if right not in LEVELS]
    if unknown:
        raise BadRequest(f"right {unknown[0]!r}: must be one of {', '.join(LEVELS)}")
    found = [(tables, int(LEVELS[right])) for tables, right in rights.items()]
    return found + encode_limits(limits)


def encode_limits(limits: Mapping[str, int]) -> list[tuple[str, int]]:
    """Return limits as nodes take them; raises ``BadRequest`` for one that there cannot be."""
    if not isinstance(limits, Mapping):
        raise BadRequest(f'limits={limits!r}: must be as {{"requests": 500, "bytes": 2_000_000}}')
    try:
        return limit_pairs(
            {
                name: whole(f"limit {name}", number(name, limit), 0, RATE_MAX, str(RATE_MAX))
                for name, limit in limits.items()
            }
        )
    except ValueError as error:
        raise BadRequest(str(error)) from None
