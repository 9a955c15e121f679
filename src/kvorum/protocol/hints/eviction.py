"""Hint eviction: frees space by removing hints whose writes are already on enough owners.

A hint counts toward the quorum that a put promised to its client. It may therefore be removed early
only if owners confirm that they have a version that covers it. There must be as many such owners as
the put required, on as many machines, and as many of them must have it on disk as the put required.
The owner for which the hint was meant later gets the write from them through anti-entropy. Eviction
never loses a write: if no hint is covered, none is removed, and new hints are refused.

An owner responds to a query only once the records that it reports are on its disk.
"""

from functools import partial
from typing import Final

from kvorum.base.durations import QUERY_TIMEOUT
from kvorum.base.thresholds import EVICTED_HINTS_MAX, HINT_BYTES_MAX
from kvorum.model.records.record import LWW, order_of, record_flags, supersedes, values_offset
from kvorum.model.records.stored_record import HEAD_BYTES, record_of
from kvorum.protocol.hints.hint_store import Hints
from kvorum.protocol.peers.queries import NoResponse
from kvorum.protocol.replicas.partition_state import Partitions
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.messages.handoff import CoverageQuery, CoverageResponse

# No more hints are added to a query once their total size has reached this many bytes.
BYTES_PER_QUERY_MAX: Final = 1 << 20
# If none of the hints for an owner could be evicted, that owner's hints are not examined again for
# this long.
SKIP_OWNER_US: Final = 5_000_000
# Eviction starts when the hints fill 7/8 of a size limit. This is the numerator of that fraction.
THRESHOLD_EIGHTHS: Final = 7
# In a last-write-wins record, the value is preceded by the id of the write (its dot) and a
# timestamp. This is the combined size of those two fields in bytes.
ORDER_BYTES: Final = 24

# The responses that an owner can give when it is asked whether it has a hinted write, or a newer
# version of the key.
MISSING: Final = 0  # The owner lacks the write, or does not serve the partition.
IN_MEMORY: Final = 1  # The owner has the write, but its storage engine keeps nothing on disk.
ON_DISK: Final = 2  # The owner has the write on disk.


def version_metadata(record: bytes) -> bytes:
    """Return a record without its values, which is enough for comparing versions."""
    end = values_offset(record)
    return record[: end + ORDER_BYTES] if record_flags(record, 0) & LWW else record[:end]


def is_covered(metadata: bytes, record: bytes) -> bool:
    """Return whether ``record`` includes or supersedes every write in the version metadata."""
    if record_flags(metadata, 0) & LWW:
        return order_of(record) >= order_of(metadata)
    return supersedes(record, metadata)


class Eviction:
    """Evicts hints whose writes are already stored on enough owners.

    It asks the owners which of the hinted writes they have, and responds to such queries from
    peers.
    """

    def __init__(
        self, shared: SharedState, hints: Hints, partitions: Partitions, records: RecordStore
    ) -> None:
        self._shared = shared
        self._hints = hints
        self._partitions = partitions
        self._records = records
        self._bytes_max = shared.config.hint_bytes_max
        self._per_peer_max = shared.config.hint_bytes_per_peer_max
        # For each key in the outstanding query: the hint as it was when the query was sent, and
        # each owner's response about whether it has that write.
        self._queried: dict[bytes, tuple[bytes, dict[int, int]]] = {}
        self.queried_at = 0  # When the last query was sent.
        self._queried_owner = 0  # The owner to which the hints in the last query are addressed.
        # For each owner, how many of that owner's hints have been examined in the current eviction
        # pass.
        self._cursors: dict[int, int] = {}
        # The owners for which at least one hint was evicted in the current pass over their hints.
        self._evicted_for: dict[int, None] = {}
        # For each owner whose hints could not be evicted, the time until which those hints are not
        # examined again.
        self._paused: dict[int, int] = {}

    # Sending queries.

    def evict_if_needed(self) -> None:
        """Send the next query if space is needed. Called periodically, and when a
        hint is refused.
        """
        if self._queried or not self._shared.store.writable:
            return
        owner = self._owner_to_evict()
        if owner:
            self._send_queries(owner)

    def _owner_to_evict(self) -> int:
        """Return the owner whose hints use the most space, or 0 if no eviction is needed.

        Owners that are being skipped are ignored, so 0 can also mean that no hint can be evicted.
        """
        shared = self._shared
        hints = self._hints
        if not hints.bytes or not hints.loaded:
            return 0
        now = shared.env.now
        sizes = {
            member: backlog.bytes
            for member, backlog in hints.backlogs.items()
            if backlog and now >= self._paused.get(member, now)
        }
        if not sizes:
            return 0
        owner = max(sizes, key=lambda member: (sizes[member], member))
        if hints.bytes * 8 >= self._bytes_max * THRESHOLD_EIGHTHS:
            return owner
        if sizes[owner] * 8 >= self._per_peer_max * THRESHOLD_EIGHTHS:
            return owner
        return owner if hints.refused_at + QUERY_TIMEOUT.us >= shared.env.now else 0

    def _send_queries(self, owner: int) -> None:
        """Take the next hints for ``owner``, and ask which replicas already have those writes."""
        shared = self._shared
        begin = self._cursors.get(owner, 0)
        chosen = self._hints.backlogs[owner].oldest_keys(begin, EVICTED_HINTS_MAX.value)
        HINT_BYTES_MAX.note(bool(chosen))
        EVICTED_HINTS_MAX.note(len(chosen) == EVICTED_HINTS_MAX.value)
        if not chosen:
            self._cursors[owner] = 0
            if owner not in self._evicted_for:
                self._paused[owner] = shared.env.now + SKIP_OWNER_US
            self._evicted_for.pop(owner, None)
            return
        queries: dict[int, CoverageQuery] = {}
        size = examined = 0
        for key in chosen:
            if size >= BYTES_PER_QUERY_MAX:
                break
            examined += 1
            hint = self._hints.hint(key)
            if hint is None:
                # Skip a damaged hint. Hinted handoff will remove the hint when its turn comes to be
                # sent.
                continue
            size += len(hint.copy)
            self._queried[key] = hint.copy, {}
            metadata = version_metadata(record_of(hint.copy))
            for member in shared.ring.owners_of_engine_key(key):
                query = queries.setdefault(member, CoverageQuery(0, [], []))
                query.keys.append(key)
                query.metadata.append(metadata)
        self._cursors[owner] = begin + examined
        self._queried_owner = owner
        self.queried_at = shared.env.now
        on_done = partial(self._on_results, queries)
        shared.queries.ask_all(queries, CoverageResponse, on_done)

    def _on_results(
        self, queries: dict[int, CoverageQuery], results: dict[int, CoverageResponse | NoResponse]
    ) -> None:
        """Evict the hints that the responses cover, and go on unless no owner has responded."""
        has_responses = False
        for member, result in results.items():
            keys = queries[member].keys
            if isinstance(result, CoverageResponse) and len(result.states) == len(keys):
                has_responses = True
                for key, state in zip(keys, result.states, strict=True):
                    self._queried[key][1][member] = state
        if has_responses:
            self._evict_covered()
            self.evict_if_needed()
        else:
            self._queried.clear()

    def _are_enough(self, key: bytes, members: list[int], wanted: int) -> bool:
        """Return whether these owners count as ``wanted`` replicas, as they would for a put."""
        ring = self._shared.ring
        spanned = ring.machines.spanned_by(ring.owners_of_engine_key(key))
        return len(members) >= wanted and ring.machines.count(members) >= min(wanted, spanned)

    def _evict_covered(self) -> None:
        """Evict each hint whose write is on enough owners.

        A hint is kept if it has changed since the owners were queried.
        """
        shared = self._shared
        queried, self._queried = self._queried, {}
        if not shared.store.writable:
            return
        evicted = 0
        for key, (stored, states) in queried.items():
            hint = self._hints.hint(key)
            if hint is None or hint.copy[HEAD_BYTES:] != stored[HEAD_BYTES:]:
                continue
            covering = [member for member, state in states.items() if state >= IN_MEMORY]
            on_disk = [member for member, state in states.items() if state == ON_DISK]
            if self._are_enough(key, covering, hint.w) and self._are_enough(
                key, on_disk, hint.disks
            ):
                self._hints.evict(key)
                evicted += 1
        if evicted:
            self._evicted_for[self._queried_owner] = None
            for owner, cursor in self._cursors.items():
                self._cursors[owner] = max(cursor - evicted, 0)

    # Responding to queries.

    def on_query(self, member: int, query: CoverageQuery) -> CoverageResponse | None:
        """Tell a peer which of the writes in its hints this node has, once they are on disk.

        Returns None if the response will be sent later, or if this node cannot respond.
        """
        shared = self._shared
        store = shared.store
        if len(query.keys) != len(query.metadata) or not store.writable:
            return None
        state = IN_MEMORY if store.volatile else ON_DISK
        states = bytes(
            state if self._covers(key, metadata) else MISSING
            for key, metadata in zip(query.keys, query.metadata, strict=True)
        )
        response = CoverageResponse(query.number, states)
        if not any(states) or shared.when_durable.all_on_disk:
            return response
        shared.when_durable.then(partial(shared.env.send, member, response))
        return None

    def _covers(self, key: bytes, metadata: bytes) -> bool:
        """Return whether this node owns the key and has the described version or a newer one."""
        shared = self._shared
        partition = shared.ring.partition_of_engine_key(key)
        if self._partitions.owned[partition] < 0:
            return False
        stored = self._records.get(key)
        if not stored:
            return False
        record = record_of(stored)
        return (record_flags(record, 0) ^ record_flags(metadata, 0)) & LWW == 0 and is_covered(
            metadata, record
        )
