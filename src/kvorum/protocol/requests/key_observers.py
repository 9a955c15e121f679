"""Tells the functions in ``SharedState.key_observers`` which keys clients read and write.

Only the node that has received a request from its client reports it, so forwarding and replication
do not multiply it. A batch is reported key by key. Requests that wait for changes or read a log are
not reported. Callers first check that there is an observer, and do no other work if there is none.
"""

from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.tables.rate_limiter import table_in
from kvorum.wire.client_frames import GET_HEAD_BYTES, LEADER_SCAN, PutRequest, get_head
from kvorum.wire.codec import decode_control
from kvorum.wire.framing import CONTROL, PUT
from kvorum.wire.messages import ExplainQuery, LocalQuery, Message
from kvorum.wire.messages.listing import KeysQuery
from kvorum.wire.messages.ranges import RangeQuery
from kvorum.wire.messages.read_your_writes import AfterQuery
from kvorum.wire.messages.record_pages import RecordPageQuery
from kvorum.wire.messages.tracing import TraceQuery


def report_key(shared: SharedState, table: str, key: bytes, is_write: bool) -> None:
    """Report a read or write of a partition key. The key is empty for a page of a listing."""
    for observer in tuple(shared.key_observers):  # An observer may remove itself.
        observer(table, key, is_write)


def report_frame(shared: SharedState, client: ClientChannel, payload: bytes) -> None:
    """Report the keys of a client's frame. Raises ``FrameInvalid`` or ``MessageInvalid``."""
    if client.forwards or client.reports_own_keys():
        return
    if payload[0] == CONTROL:
        _report_query(shared, decode_control(payload))
    elif table_id := table_in(payload):
        if payload[0] == PUT:
            _report(shared, table_id, PutRequest(payload).partition_key, is_write=True)
        else:
            flags, _, _, _, key_length, _ = get_head(payload)
            key = payload[GET_HEAD_BYTES : GET_HEAD_BYTES + key_length]
            _report(shared, table_id, b"" if flags & LEADER_SCAN else key)


def _report_query(shared: SharedState, query: Message) -> None:
    match query:
        case RangeQuery() | AfterQuery() | ExplainQuery():
            _report(shared, query.table_id, query.partition_key)
        case TraceQuery():
            _report(shared, query.table_id, query.partition_key, is_write=query.put)
        case LocalQuery():
            for key, _ in query.keys:
                _report(shared, query.table_id, key)
        case KeysQuery() | RecordPageQuery():
            _report(shared, query.table_id, b"")


def _report(shared: SharedState, table_id: bytes, key: bytes, is_write: bool = False) -> None:
    table = shared.registry.live(table_id)
    if table is not None:
        report_key(shared, table.name, key, is_write)
