"""Decides whether a put may be a retry that the leader cannot recognize.

A leader normally knows the ids of all recent puts (``raft/saved_put_ids.py``). It can lack some
after most owners have lost their logs, and just after it has opened a store of 0.8.0 or earlier.

A native retry says when it was first sent. The retry of an AWS SDK does not, so the age of the
entries with unknown ids must decide whether it is safe to execute.
"""

from kvorum.features.atomic.raft.entry import put_id_of, term_and_time
from kvorum.features.atomic.raft.history import spared_key
from kvorum.features.atomic.raft.history_pages import PageEntries
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.model.dynamodb_names import FUNCTION_PREFIX
from kvorum.model.records.record import NO_PUT_ID
from kvorum.protocol.core import Core
from kvorum.storage.engine import EngineFailed
from kvorum.storage.store import Store
from kvorum.wire.client_frames import AGE_KNOWN, RESENT, PutRequest


def may_be_forgotten(core: Core, log: RaftLog, put: PutRequest) -> bool:
    """Return whether a put whose id is unknown may have been written nevertheless."""
    if not _may_lack_ids(core, log):
        return False
    window = core.requests.put_ids.window_us
    return put.first_sent <= log.put_ids_since or (
        put.retry_flags & (RESENT | AGE_KNOWN) == RESENT
        and put.first_sent - window <= log.put_ids_since
        and put.content_type.startswith(FUNCTION_PREFIX)
        and _has_unknown_write(core.store, log, put.table_id, core.env.wall - window)
    )


def learn_put_ids(core: Core, log: RaftLog, entries: PageEntries) -> None:
    """Remember the ids in copied changes, because a first attempt can arrive after its retry."""
    if _may_lack_ids(core, log):
        since = core.env.wall - core.requests.put_ids.window_us
        recent = [(put_id_of(one), at) for _, at, one in entries if term_and_time(one)[1] > since]
        log.saved_put_ids.add([pair for pair in recent if pair[0] != NO_PUT_ID])


def _may_lack_ids(core: Core, log: RaftLog) -> bool:
    if log.saved_put_ids.gap_index:
        return True
    # Compatibility with data of 0.8.0: that release did not save the ids of compacted entries.
    opened_at = core.old_store_opened_at
    return opened_at is not None and core.env.now - opened_at < core.requests.put_ids.window_us


def _has_unknown_write(store: Store, log: RaftLog, table_id: bytes, since: int) -> bool:
    """Return whether a table may have a write after the wall time ``since`` whose id is unknown."""
    last = log.put_ids_after
    if last >= log.first_stored_index:
        entry = log.entry_at(last)
        return not entry or term_and_time(entry)[1] > since
    if log.awaits_changes(table_id, last - 1):
        return True
    low, high = (spared_key(log.partition, table_id, index) for index in (0, last + 1))
    try:
        spared = store.scan(low, high, 1, True)
    except EngineFailed:
        return True
    if spared:
        return term_and_time(spared[0][1])[1] > since
    return not log.has_all_changes(table_id) and log.history.horizon_of(table_id).time > since
