"""Messages that list the keys of a table, page by page, in the order of the ring.

A position in a listing is an engine key: the first one that has not been examined. A client can
continue from the position of any answer, at any node and at any later time, without missing a key
or seeing one twice. A field ``request`` numbers a query, and its answer repeats the number.
"""

from typing import Final

from kvorum.wire.messages import Message

CATCHING_UP: Final = "catching up"  # the text of a ``LocalKeysAnswer`` that refuses for this reason
KeyPair = tuple[bytes, bytes]  # partition key, sort key


class KeysQuery(Message, tag=84):
    """Client to node: asks for the next keys of a table that have a value.

    Answered by ``KeysAnswer`` or ``ControlRefused``.
    """

    request: int
    table_id: bytes
    prefix: bytes  # list only partition keys that begin with this
    start: bytes  # position to start from; empty: the beginning of the ring
    limit: int  # the most keys on the page


class KeysAnswer(Message, tag=85):
    """Answers ``KeysQuery`` with one page.

    A page may be short or empty before the end is reached.
    """

    request: int
    keys: list[KeyPair]
    start: bytes  # position of the next page; empty: the listing is complete
    text: str = ""  # why the listing cannot go on now, if it cannot


class LocalKeys(Message, tag=86):
    """Member to member: asks for the keys that the receiver holds in a range.

    Sent by the node that serves a ``KeysQuery``. Answered by ``LocalKeysAnswer``, at the pace of
    background work.
    """

    request: int
    table_id: bytes
    prefix: bytes  # list only partition keys that begin with this
    start: bytes  # first engine key of the range
    end: bytes  # end of the range, excluded
    limit: int  # the most keys in the answer
    # Refuse with ``CATCHING_UP`` instead of listing a replica that may lack acknowledged writes.
    caught_up_only: bool = False


class LocalKeysAnswer(Message, tag=87):
    """Answers ``LocalKeys`` with some keys of the range."""

    request: int
    keys: list[KeyPair]
    start: bytes  # the range is listed up to here
    text: str = ""  # why nothing could be read, if nothing could
