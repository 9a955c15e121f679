"""The client's types for users, and the encoding of their rights and rate limits."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, Literal, NamedTuple

from kvorum.client.arguments import integer_argument, number
from kvorum.errors import BadRequest
from kvorum.model.rate_limits import LIMITS, RATE_MAX, USER_LIMITS, limit_pairs
from kvorum.model.users import AccessLevel, AclRegister
from kvorum.wire.messages.user_admin import UserAnswer

UserAction = Literal["add", "set", "key", "end", "remove"]
LEVELS: Final = {level.name.lower(): level for level in AccessLevel}


class User(NamedTuple):
    """A user of the cluster, as returned by ``client.users()``.

    - ``name``: the user's name.
    - ``rights``: the access level for each table name, ``prefix*`` pattern or ``@monitor``.
    - ``keys``: the numbers of the user's valid keys.
    - ``limits``: any limits, as ``"requests"``, ``"bytes"`` and ``"work"`` per second and node.
    """

    name: str
    rights: dict[str, str]
    keys: tuple[int, ...]
    limits: dict[str, int]


class UserChanged(NamedTuple):
    """The result of ``client.change_user``.

    - ``user``: the user after the change, or None if the user was removed.
    - ``key``: the newly issued key, if any. Store it, because it is not shown again.
    - ``unreached``: the ids of the members that have not confirmed the change yet.
    - ``ca``: if a key was issued, the CA certificates that its clients must trust, in DER.
    """

    user: User | None
    key: str
    unreached: tuple[int, ...]
    ca: bytes = b""


def decode_users(registers: Iterable[AclRegister]) -> list[User]:
    users: list[User] = []
    for register in registers:
        if register.tables in USER_LIMITS:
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
    """Return rights and limits in their wire form. Raises ``BadRequest`` if one is invalid."""
    unknown = [right for right in rights.values() if right not in LEVELS]
    if unknown:
        raise BadRequest(f"right {unknown[0]!r}: must be one of {', '.join(LEVELS)}")
    pairs = [(tables, int(LEVELS[right])) for tables, right in rights.items()]
    return pairs + encode_limits(limits, USER_LIMITS)


def encode_limits(
    limits: Mapping[str, int], kinds: tuple[str, ...] = LIMITS
) -> list[tuple[str, int]]:
    """Return rate limits in their wire form. Raises ``BadRequest`` if one is invalid."""
    if not isinstance(limits, Mapping):
        raise BadRequest(
            f'limits={limits!r}: must be a dict such as {{"requests": 500, "bytes": 2_000_000}}'
        )
    try:
        return limit_pairs(
            {
                name: integer_argument(
                    f"limit {name}", number(name, limit), 0, RATE_MAX, str(RATE_MAX)
                )
                for name, limit in limits.items()
            },
            kinds,
        )
    except ValueError as error:
        raise BadRequest(str(error)) from None
