"""Refuses requests for a table whose name refers to another table (``model/tables.py``).

Clients cache table ids. A client that looked a name up before the second table appeared would
otherwise keep writing records that nobody else can read. It is told that the table is unknown, so
that it looks the name up again and retries, as it does after a table was dropped and recreated.

Replication and backups still cover a hidden table, so that an operator can recover its records.
"""

from typing import Final

from kvorum.errors import UNKNOWN_TABLE, UnknownTable
from kvorum.model.key_hashing import TABLE_ID_BYTES
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.outcomes import refuse
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.client_frames import LEADER_SCAN, TABLE_IN_GET, TABLE_IN_PUT, frame_flags
from kvorum.wire.framing import GET, PUT
from kvorum.wire.messages import Message

HIDDEN: Final = "this table is hidden by another table of the same name; see `kvorum status`"


def refuse_frame_if_hidden(shared: SharedState, client: ClientChannel, payload: bytes) -> bool:
    """Refuse a get or put for a hidden table, and return whether it was one."""
    if payload[0] not in (GET, PUT):
        return False
    at = TABLE_IN_PUT if payload[0] == PUT else TABLE_IN_GET
    if payload[at : at + TABLE_ID_BYTES] not in shared.registry.hidden_ids:
        return False
    if payload[0] == GET and frame_flags(payload) & LEADER_SCAN:
        return False  # Nodes send these scans for a request that they have already admitted.
    refuse(shared, client, payload, UNKNOWN_TABLE, HIDDEN)
    return True


def check_not_hidden(shared: SharedState, request: Message) -> None:
    """Raise ``UnknownTable`` if a control request concerns a hidden table."""
    if getattr(request, "table_id", None) in shared.registry.hidden_ids:
        raise UnknownTable(HIDDEN)
