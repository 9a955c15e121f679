"""The base classes of control messages, and the refusal that any request can get.

A message's base class declares who may send it, and how clients and nodes must treat it:

- ``ReadRequest``, ``LongPoll`` or ``ChangeRequest``: a client sends it to a node.
- ``ClientAnswer``: a node sends it to a client.
- ``Message`` itself: only nodes exchange it, or it belongs to the handshake.
"""

from collections.abc import Iterable
from types import ModuleType
from typing import ClassVar

import msgspec

from kvorum.base.overrides import override


class Message(msgspec.Struct, array_like=True, tag_field="t", gc=False):
    """A control message. Never modify one after sending it, as receivers may share the object."""

    # The names of the nested fields that lead to a list of ``TableSettings``, if there is one.
    tables_path: ClassVar[tuple[str, ...]] = ()


class ClientRequest(Message):
    """A request of a client. Derive from one of the three subclasses below."""

    request: int

    # Whether a secure cluster writes the request and its user to the audit log.
    is_audited: ClassVar[bool] = False
    # Whether the node chooses the size of the response. The caller's timeout cannot allow for that
    # size, so the client extends the timeout while a slow transfer advances.
    has_large_response: ClassVar[bool] = False

    @property
    def changes_state(self) -> bool:
        """Whether a lost response or a failed handler must be reported as ``OutcomeUnknown``."""
        return True

    @property
    def is_repeatable(self) -> bool:
        """Whether the request may be sent again, to any node, while its outcome is unknown."""
        return not self.changes_state

    @property
    def is_long_poll(self) -> bool:
        """Whether a healthy node may hold the response back until something changes."""
        return False

    @property
    def hedge_delay_us(self) -> int:
        """How long a responsive node may take before the request is repeated. 0 is the default."""
        return 0


class ReadRequest(ClientRequest):
    """A request that changes no records, tables, users or members."""

    changes_state = False


class LongPoll(ReadRequest):
    """A read to which a node responds after a change, or else after the field ``wait_ms``."""

    @property
    @override
    def is_long_poll(self) -> bool:
        # The field is not declared here, because that would change its position in the messages.
        wait_ms: int = self.wait_ms  # type: ignore[attr-defined]
        return wait_ms > 0


class ChangeRequest(ClientRequest):
    """A request that changes state. A node may refuse it only if it can never take effect.

    By default it is not repeated. For example, a second ``TableDrop`` could drop a new table of the
    same name.
    """

    is_audited = True


class ClientAnswer(Message):
    """A response or a notice that a client can receive."""


class ControlRefused(ClientAnswer, tag=20):
    """The response to any control request that is refused. Nothing was changed."""

    request: int
    code: int  # An error code, as in the refusal of a put or get.
    text: str  # A human-readable explanation of the cause and the remedy.


def messages_in(modules: Iterable[ModuleType], base: type[Message]) -> tuple[type[Message], ...]:
    """Return the subclasses of ``base`` that these modules define, and that have a numeric tag."""
    return tuple(
        kind
        for module in modules
        for kind in vars(module).values()
        if isinstance(kind, type)
        and kind.__module__ == module.__name__
        and issubclass(kind, base)
        and isinstance(kind.__struct_config__.tag, int)
    )
