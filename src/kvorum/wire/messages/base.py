"""The base class of all control messages, and the refusal that any request can get."""

from typing import ClassVar

import msgspec


class Message(msgspec.Struct, array_like=True, tag_field="t", gc=False):
    """A control message. Never modify one after sending it, as receivers may share the object."""

    # The names of the nested fields that lead to a list of ``TableSettings``, if there is one.
    tables_path: ClassVar[tuple[str, ...]] = ()


class ControlRefused(Message, tag=20):
    """The response to any control request that is refused. Nothing was changed."""

    request: int
    code: int  # An error code, as in the refusal of a put or get.
    text: str  # A human-readable explanation of the cause and the remedy.
