"""Finds out how recent the writes can be whose put ids a replica no longer knows.

A replica that restarts, or starts in the middle of a log, learns only the ids in the entries that
are not compacted. The other entries are normally too old to be retried, but a large log is
compacted early. A native retry says when it was first sent. The retry of an AWS SDK does not, so
the age of those entries must decide whether it is safe to execute.

A first attempt can arrive after its own retry, and looks like any new write. A replica therefore
also learns the ids in the older changes that it copies.
"""

from kvorum.features.atomic.raft.entry import put_id_of, term_and_time
from kvorum.features.atomic.raft.history import spared_key
from kvorum.features.atomic.raft.history_pages import PageEntries
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.model.records.record import NO_PUT_ID
from kvorum.storage.engine import EngineFailed
from kvorum.storage.store import Store


def learn_put_ids(log: RaftLog, entries: PageEntries, since: int) -> None:
    """Remember the ids of the copied changes that were made after the wall time ``since``."""
    for _, index, entry in entries:
        if term_and_time(entry)[1] > since and (put_id := put_id_of(entry)) != NO_PUT_ID:
            log.index_by_put_id.setdefault(put_id, index)


def may_have_forgotten(store: Store, log: RaftLog, table_id: bytes, since: int) -> bool:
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
