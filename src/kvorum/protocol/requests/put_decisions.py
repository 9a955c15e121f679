"""The decisions about a put that depend only on their arguments, and that change nothing.

``put.py`` calls these functions in order, and carries out the effects. Riak divides a put in the
same way, into ``riak_kv_put_core`` and ``riak_kv_put_fsm``. The quorum rules are in
``model/quorum.py``, and ``validation.py`` explains why a put is invalid.
"""

from typing import Final

from kvorum.model.quorum import Resolution
from kvorum.model.records.crdt_set_map import decode_change
from kvorum.wire.client_frames import READ_FIRST, PutRequest
from kvorum.wire.put_deadlines import DRIFT_MAX_US, lifetime_of

SIBLINGS_TABLE: Final = Resolution.SIBLINGS
LWW_TABLE: Final = Resolution.LWW
MAP: Final = Resolution.MAP
COUNTER: Final = Resolution.COUNTER


def is_expired(put: PutRequest, age: int) -> bool:
    """Return whether a put has a deadline and has missed it, or its sender's clock is ahead."""
    age -= put.attempt_delay
    return put.lifetime != 0 and (age > lifetime_of(put.lifetime) or age < -DRIFT_MAX_US)


def is_conditional(put: PutRequest, resolution: Resolution) -> bool:
    """Return whether a put must be refused if its key has changed since its context."""
    if put.is_change:
        return put.context_length != 0 and resolution is MAP
    return (
        put.flags & READ_FIRST != 0
        and put.context_length != 0
        and resolution is LWW_TABLE
        and not put.is_touch
    )


def replaces_siblings(put: PutRequest, resolution: Resolution) -> bool:
    """Return whether a put replaces the siblings that its own read finds."""
    return (
        put.reads_first
        and put.context_length == 0
        and resolution is SIBLINGS_TABLE
        and not put.is_touch
    )


def only_writes(put: PutRequest, resolution: Resolution) -> bool:
    """Return whether a put writes a value or adds elements, and does nothing else.

    Such a put needs only ``w`` nodes in any table, because it keeps what it cannot read.
    """
    if put.is_delete or put.is_touch or put.is_conditional:
        return False
    return not _removes_elements(put, resolution)


def removes_what_it_reads(put: PutRequest, resolution: Resolution) -> bool:
    """Return whether a put deletes a key or an element, and covers only what it has read."""
    if resolution is LWW_TABLE or put.sloppy == 1:
        return False
    return _removes_elements(put, resolution) if put.is_change else put.is_delete


def _removes_elements(put: PutRequest, resolution: Resolution) -> bool:
    return (
        put.is_change
        and resolution is not COUNTER
        and b"" in decode_change(put.value, resolution).values()
    )
