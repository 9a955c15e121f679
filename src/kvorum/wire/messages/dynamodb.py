"""Messages of the DynamoDB API: calls on the native port, and queries between nodes."""

from kvorum.base.overrides import override
from kvorum.wire.messages.base import ChangeRequest, ClientAnswer, Message


class DynamoQuery(ChangeRequest, tag=180):
    """Client to node: runs one DynamoDB operation with the rights of the connection's user.

    It is sent only to nodes that announce it in ``Welcome``. The response is ``DynamoAnswer``.
    """

    request: int
    # A DynamoDB operation such as "Scan", or one from ``dynamodb/operations/tool_operations.py``.
    operation: str
    body: bytes  # The JSON request body, as it would be sent to the DynamoDB port.
    # Stays the same when a call is retried, so that its writes are applied only once.
    call_id: str = ""
    attempt: int = 1

    is_audited = False
    is_repeatable = True

    @property
    @override
    def changes_state(self) -> bool:
        return bool(self.call_id)


class DynamoAnswer(ClientAnswer, tag=181):
    """The response to ``DynamoQuery``, with the HTTP status and body of the DynamoDB API."""

    request: int
    status: int  # The HTTP status code.
    body: bytes


class DescriptionQuery(Message, tag=314):
    """Asks a member for the newest description of a DynamoDB table that it has seen.

    A node that announces this message in ``Welcome`` also sends and checks description versions.
    """

    query_id: int
    key: bytes  # The engine key of the description.


class DescriptionResponse(Message, tag=315):
    """The response to ``DescriptionQuery``."""

    query_id: int
    version: int  # 0 if the member knows nothing about the table.
    description: bytes  # Empty if the table is deleted or unknown.


class FenceQuery(Message, tag=494):
    """Asks a member to refuse DynamoDB writes that are based on older table descriptions."""

    query_id: int  # 0 if no response is wanted.
    versions: dict[bytes, int]  # The lowest acceptable version, by the id of the storage table.


class FenceResponse(Message, tag=495):
    """The response to ``FenceQuery``, which is sent when the fences are on disk."""

    query_id: int
    epoch: int  # The version of the member's topology.
