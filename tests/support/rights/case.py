"""Describes a call of one operation, and who may make it."""

from collections.abc import Callable
from enum import Enum
from typing import Any, NamedTuple


class Need(Enum):
    """The rights in docs/operate/security.md. The value lists the users who have the right."""

    NOTHING = ("anonymous", "nobody", "monitor", "read", "write", "admin", "root")
    LOGIN = ("nobody", "monitor", "read", "write", "admin", "root")
    MONITOR = ("monitor", "root")
    READ = ("read", "write", "admin", "root")
    WRITE = ("write", "admin", "root")
    ADMIN = ("admin", "root")
    CLUSTER = ("root",)

    @property
    def is_for_table(self) -> bool:
        return self in (Need.READ, Need.WRITE, Need.ADMIN)


class Result(Enum):
    SERVED = "served"
    DENIED = "denied"
    FAILED = "failed for another reason"


class Response(NamedTuple):
    result: Result
    body: bytes
    document: Any = None  # The decoded body, if the entrance has a format.


class Case(NamedTuple):
    """One call. Its name is the operation's, which a variant in parentheses may follow."""

    need: Need
    # Makes the call, given the user, the table, and the result of ``given``.
    call: Callable[[Any, Any, Any], Response]
    # Prepares each call, given the administrator and the table. For example, it reads a cursor.
    given: Callable[[Any, Any], Any] = lambda root, table: None
    is_for_dynamodb: bool = False  # Whether the table is a DynamoDB table.
    # Whether the call fails even with the right, because it is unsupported or would do harm.
    fails: bool = False
    # Whether the client finds that out by itself, so that no node checks the right.
    fails_early: bool = False
