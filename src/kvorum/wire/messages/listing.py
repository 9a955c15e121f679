"""Messages that list the keys of a table, page by page, in ring order.

A position in a listing is the first engine key that has not been examined yet. A client can
continue from the position in any response, on any node and at any later time, without missing a key
or seeing one twice.
"""

from typing import Final

from kvorum.wire.messages import Message

# The error text with which a replica refuses to list keys because it may have missed writes. Nodes
# compare this string, so it must not change.
CATCHING_UP: Final = "catching up"
KeyPair = tuple[bytes, bytes]  # Partition key and sort key.


class KeysQuery(Message, tag=84):
    """Client to node: requests the next page of a table's keys that have a value.

    The response is ``KeysAnswer`` or ``ControlRefused``.
    """

    request: int
    table_id: bytes
    prefix: bytes  # Only partition keys with this prefix are listed.
    start: bytes  # The position at which to start, or empty for the beginning of the ring.
    limit: int  # The maximum number of keys on the page.


class KeysAnswer(Message, tag=85):
    """The response to ``KeysQuery``, with one page of keys.

    A page may be short or empty even if the listing is not complete.
    """

    request: int
    keys: list[KeyPair]
    start: bytes  # The position of the next page, or empty if the listing is complete.
    text: str = ""  # If the listing cannot continue at the moment, this is the reason.


class LocalKeysQuery(Message, tag=86):
    """Member to member: requests the keys that the receiver stores in a range.

    The node that serves a ``KeysQuery`` sends this. The receiver handles it as background work, and
    responds with ``LocalKeysResponse``.
    """

    request: int
    table_id: bytes
    prefix: bytes  # Only partition keys with this prefix are listed.
    start: bytes  # The first engine key of the range.
    end: bytes  # The exclusive end of the range.
    limit: int  # The maximum number of keys in the response.
    # Refuse with ``CATCHING_UP`` instead of listing a replica that may lack acknowledged writes.
    caught_up_only: bool = False


class LocalKeysResponse(Message, tag=87):
    """The response to ``LocalKeysQuery``, with the first keys of the range."""

    request: int
    keys: list[KeyPair]
    start: bytes  # The position up to which the range has been listed.
    text: str = ""  # If no keys could be read, this is the reason.
