"""Messages that trace one request: what each replica did, and when."""

import msgspec

from kvorum.base.overrides import override
from kvorum.wire.messages.base import ChangeRequest, ClientAnswer


class TraceQuery(ChangeRequest, tag=80):
    """Client to node: runs a get or a put and traces it. The response is ``TraceAnswer``."""

    request: int
    table_id: bytes
    partition_key: bytes
    sort_key: bytes = b""
    put: bool = False  # True for a put, and False for a get.
    value: bytes = b""  # The value to put.
    context: bytes = b""  # The causal context of the put.
    quorum: int = 0  # The value of ``r`` or ``w``, or 0 for the table's setting.
    client: bytes = b""  # Eight random bytes that serve as the client id of the traced put.

    is_audited = False

    @property
    @override
    def changes_state(self) -> bool:
        return self.put


class TraceEvent(msgspec.Struct, array_like=True, gc=False):
    """One event of a traced request."""

    # Microseconds since the request was read, with the resolution of one iteration of the
    # coordinator's event loop.
    at: int
    what: str  # The type of event, such as "asked", "ok" or "on disk".
    member: int  # The id of the member that the event concerns.
    detail: str = ""  # A human-readable description.


class TraceAnswer(ClientAnswer, tag=81):
    """The response to ``TraceQuery``, sent when all replicas have responded or after one second."""

    request: int
    coordinator: int  # The member id of the node that coordinated the request.
    answer: bytes  # The response frame that the client would have received without tracing.
    events: list[TraceEvent]  # In chronological order.
