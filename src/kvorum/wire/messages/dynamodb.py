"""Requests of the DynamoDB API on the native port, for kvorum's own commands and the admin page."""

from kvorum.wire.messages import Message


class DynamoQuery(Message, tag=180):
    """Client to node: runs one DynamoDB operation with the rights of the client's login.

    Sent only to nodes whose ``Welcome`` has ``dynamodb`` set. Answered by ``DynamoAnswer``.
    """

    request: int
    operation: str  # such as "Scan", or one of those in ``dynamodb/tool_operations.py``
    body: bytes  # JSON, as on the DynamoDB port
    call_id: str = ""  # the same in every retry of a call, so that its writes are applied once
    attempt: int = 1


class DynamoAnswer(Message, tag=181):
    """Answers ``DynamoQuery`` with the response that the DynamoDB port would send."""

    request: int
    status: int  # the HTTP status
    body: bytes
