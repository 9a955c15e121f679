"""The bulk put that the importers of earlier releases send."""

from kvorum.wire.messages.base import ClientAnswer, ReadRequest

# Partition key, sort key, content type, value, and expiry time (wall clock in microseconds, or 0
# for never).
BulkRow = tuple[bytes, bytes, bytes, bytes, int]


class BulkPut(ReadRequest, tag=122):
    """Client to node: overwrites the value of each row's key. Only older importers send this.

    The response is ``BulkTaken`` or ``ControlRefused``. Nodes write nothing and report all rows as
    left over, so the importer puts them one by one.
    """

    request: int
    table_id: bytes
    # The client id (eight bytes). Together with ``counter``, it identifies the write of the first
    # row across retries.
    client: bytes
    # The client's sequence number for the first row. Each following row uses the next number.
    counter: int
    rows: list[BulkRow]


class BulkTaken(ClientAnswer, tag=123):
    """The response to ``BulkPut``. All rows were written except those in ``left``."""

    request: int
    # Indexes of the rows that may not have been written. The client must put them one by one.
    left: list[int]
