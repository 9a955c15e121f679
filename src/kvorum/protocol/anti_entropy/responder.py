"""The responding side of a Merkle diff.

The responder runs as a background task, so its responses wait for the background budget. Each peer
has at most one outstanding query. A new query replaces the old one, which the peer must have
abandoned. If a key query shows that the peer lacks records, the responder first sends those records
as the budget allows, and responds only after the peer has acknowledged them.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from kvorum.base.durations import DIFF_CLAIM, DIFF_QUERY_WORK
from kvorum.base.thresholds import BULK_RECORDS_MIN, REPAIR_BYTES_MAX
from kvorum.model.merkle import LEAVES, entry_hash, hash_of_empty, leaf_of, spans_of
from kvorum.protocol.anti_entropy.bulk_transfers import Initiator
from kvorum.protocol.anti_entropy.merkle_diff import (
    BLOCKS_MAX,
    BULK_LEAVES_ACCEPTED_MAX,
    BULK_RECORDS_MAX,
    KEYS_MAX,
    LEAVES_MAX,
    QUERY_COST,
    SIZE_FACTOR_MAX,
    SUBRANGES_MAX,
    ReplicaReader,
    Row,
    Work,
    is_record_key,
    pack_hashes,
    unpack_hashes,
    xor_of_hashes,
)
from kvorum.protocol.anti_entropy.repair_batch import RepairBatch
from kvorum.protocol.background.scheduler import RECORD_READ, RECORD_SENT, RUN_RECEIVED
from kvorum.storage.engine import EngineFailed
from kvorum.wire.messages import Message
from kvorum.wire.messages.anti_entropy import (
    BlocksQuery,
    BlocksResponse,
    LeavesQuery,
    LeavesResponse,
    MissedKeysQuery,
    RecordsQuery,
    RecordsResponse,
    SubrangesQuery,
    SubrangesResponse,
)

DiffQuery = BlocksQuery | MissedKeysQuery | LeavesQuery | RecordsQuery | SubrangesQuery
# Each step spends 1 / ``READ_SHARE`` of its budget on reading records, and the rest on sending
# them.
READ_SHARE: Final = 3


class AntiEntropyResponder:
    """Responds to the Merkle diff queries of all peers."""

    def __init__(self, reader: ReplicaReader, on_refilling: Callable[[int], None]) -> None:
        """``on_refilling`` receives each member that has fetched a key range that it lacked."""
        self.reader = reader
        self._on_refilling = on_refilling
        self._empty_block_hash = hash_of_empty(1 << reader.block_shift)
        self._open: dict[int, DiffQuery] = {}  # The outstanding query of each member.
        # The members whose query has not been started yet, oldest first.
        self._waiting: dict[int, None] = {}
        self._member = 0  # The member whose query is being processed.
        # The remaining steps for the query that is being processed.
        self._work: Work[None] | None = None
        # How much work the current step may do, in units of the background budget (about one
        # microsecond each).
        self._allowance = 0
        # For each member, when this node last received or worked on that member's query.
        self._active_at: dict[int, int] = {}

    def queue_query(self, member: int, query: DiffQuery) -> None:
        """Queue a member's query, replacing its previous one."""
        self._abandon_work(member)
        self._open[member] = query
        self._waiting[member] = None
        self._active_at[member] = self.reader.env.now

    def is_serving(self, member: int) -> bool:
        """Return whether a peer is currently comparing its Merkle trees with this node's."""
        asked_at = self._active_at.get(member)
        if asked_at is None:
            return False
        env = self.reader.env
        if member in self._open:
            return env.now < env.progress[member].deadline(asked_at, DIFF_CLAIM.us)
        return env.now - asked_at < DIFF_CLAIM.us

    def forget(self, member: int) -> None:
        """Discard a peer's query, for example because its connection has closed."""
        self._abandon_work(member)
        self._open.pop(member, None)
        self._waiting.pop(member, None)
        self._active_at.pop(member, None)

    def _abandon_work(self, member: int) -> None:
        self.reader.transfers.release(member, Initiator.PEER)
        if member == self._member:
            self._work = None

    def work_for(self, allowance: int) -> int:
        """Run one step: send some records, or respond to one query.

        Returns the cost, or 0 if there is nothing to do.
        """
        self._allowance = allowance
        while self._work is not None or self._waiting:
            if self._work is None:
                ready = [member for member in self._waiting if not self._must_wait(member)]
                if not ready:
                    return 0
                self._member = ready[0]
                del self._waiting[self._member]
                self._work = self._process(self._open[self._member])
            try:
                return next(self._work)
            except StopIteration:
                self._work = None
            except EngineFailed:
                self._work = None
                # Send no response. The peer's Merkle tree comparison will time out.
                return QUERY_COST
        return 0

    @property
    def has_waiting_queries(self) -> bool:
        return bool(self._waiting)

    def _must_wait(self, member: int) -> bool:
        """Return whether a member's query offers records that may already be on their way here."""
        query = self._open[member]
        if not isinstance(query, RecordsQuery | MissedKeysQuery) or not any(query.hashes):
            return False
        keys = [*filter(is_record_key, query.keys)]
        transfers = self.reader.transfers
        return bool(keys) and transfers.must_wait(member, *_range_of(keys), map(leaf_of, keys))

    def _seal(
        self,
        member: int,
        query: RecordsQuery | MissedKeysQuery,
        response: RecordsResponse,
        batch: RepairBatch,
    ) -> None:
        """Claim the keys that a response asks for, and send it after the batch's records."""
        if response.wanted:
            self.reader.transfers.claim(member, Initiator.PEER, *_range_of(response.wanted))
        batch.seal(partial(self._finish, member, query, response, batch))

    def _process(self, query: DiffQuery) -> Work[None]:
        """Process a query, yielding the cost of each step."""
        if isinstance(query, BlocksQuery):
            yield self._compare_blocks(query)
        elif isinstance(query, MissedKeysQuery):
            yield from self._compare_missed(self._member, query)
        elif isinstance(query, LeavesQuery):
            yield self._compare_leaves(query)
        elif isinstance(query, SubrangesQuery):
            yield QUERY_COST
            differing = yield from self._compare_subranges(query)
            self._send(SubrangesResponse(query.number, differing))
            yield QUERY_COST
        else:
            yield QUERY_COST
            yield from self._compare_keys(self._member, query)

    def _send(self, response: Message) -> None:
        del self._open[self._member]
        self.reader.env.send(self._member, response)

    def _compare_blocks(self, query: BlocksQuery) -> int:
        reader = self.reader
        shift = reader.block_shift
        differing: list[int] = []
        unknown: list[int] = []
        blocks = query.blocks[:BLOCKS_MAX]
        for block, peer_hash in zip(blocks, unpack_hashes(query.hashes), strict=False):
            first = block << shift
            if not 0 <= first < LEAVES:
                continue
            end = first + (1 << shift)
            if not reader.is_known(first, end):
                unknown.append(block)
                continue
            is_equal = reader.trees.hash_of(first, end) == peer_hash
            if not is_equal:
                differing.append(block)
            if is_equal or peer_hash == self._empty_block_hash:
                # A peer with a new disk needs the whole block, which is faster to send in bulk.
                reader.missed.forget_blocks(self._member, (block,))
        missed = reader.missed.next_keys(self._member, differing)
        if missed and not reader.env.links[self._member].connected:
            # The data connection opens separately, and no record can be sent without it.
            differing, unknown, missed = [], unknown + differing, []
        self._send(
            BlocksResponse(
                query.number, differing, unknown, size_factor=SIZE_FACTOR_MAX, missed=missed
            )
        )
        return QUERY_COST + len(blocks) // 2

    def _compare_missed(self, member: int, query: MissedKeysQuery) -> Work[None]:
        """Compare the records of some keys, send those that the peer lacks, and then respond."""
        reader = self.reader
        theirs = dict(zip(query.keys, unpack_hashes(query.hashes), strict=False))
        batch = reader.new_batch(member, in_runs=True)
        differing: dict[bytes, int] = {}  # This node's hash, where both nodes have a record.
        lacking: list[bytes] = []

        def compare(key: bytes, stored: bytes | None) -> int:
            local_hash = entry_hash(key, stored) if stored else 0
            if local_hash == theirs[key] or reader.is_dropped(key):
                return 0
            if not stored:
                lacking.append(key)
                return 0
            if theirs[key]:
                differing[key] = local_hash
            return reader.add_to_batch(batch, key, stored)

        keys = sorted(filter(is_record_key, theirs))
        keys = yield from reader.visit_keys(keys, lambda: self._allowance, compare)
        reader.missed.forget_keys(member, keys)
        reader.charge_received(len(lacking), len(keys), RUN_RECEIVED)
        end = keys[-1] + b"\0" if keys else b""
        hashes = pack_hashes([*differing.values()])
        response = RecordsResponse(query.number, end, [*differing, *lacking], 0, 0, hashes)
        self._seal(member, query, response, batch)
        yield QUERY_COST

    def _compare_leaves(self, query: LeavesQuery) -> int:
        reader = self.reader
        # This node's hash for each Merkle leaf that differs from the peer's.
        differing: dict[int, int] = {}
        unknown: list[int] = []
        leaves = query.leaves[: LEAVES_MAX * SIZE_FACTOR_MAX]
        for leaf, peer_value in zip(leaves, unpack_hashes(query.values), strict=False):
            if not 0 <= leaf < LEAVES:
                continue
            if not reader.is_known(leaf, leaf + 1):
                unknown.append(leaf)
            elif reader.trees.leaves[leaf] != peer_value:
                differing[leaf] = reader.trees.leaves[leaf]
        values = pack_hashes([*differing.values()])
        self._send(LeavesResponse(query.number, [*differing], values, unknown))
        return QUERY_COST + len(leaves) // 4

    def _compare_subranges(self, query: SubrangesQuery) -> Work[list[int]]:
        """Return the indexes of the queried key ranges whose hashes differ on this node."""
        reader, bounds = self.reader, query.bounds
        hashes = unpack_hashes(query.hashes)[: max(0, min(SUBRANGES_MAX, len(bounds) - 1))]
        leaves = [(query.leaf, query.leaf + 1)]
        differing: list[int] = []
        for index, peer_hash in enumerate(hashes):
            at, end = bounds[index], bounds[index + 1]
            total = count = 0
            # The peer's hash covers at most ``KEYS_MAX`` records. If this node has more records in
            # the range, the hashes must differ, so stop reading.
            while at < end and count <= KEYS_MAX:
                self._active_at[self._member] = reader.env.now
                if not (0 <= query.leaf < LEAVES and reader.can_compare(leaves)):
                    # The local replica cannot be compared now, for example because it is stale.
                    # This type of response cannot carry an error, so report every range as
                    # different. The peer then sends a query for the keys, and the response to that
                    # query carries the error.
                    return [*range(len(hashes))]
                if not reader.prefetch(leaves, at, end):
                    yield self._allowance
                    continue
                rows, at, cost = reader.read_records(leaves, at, end, self._allowance)
                total ^= xor_of_hashes(rows)
                count += len(rows)
                yield cost or 1
            if at < end or total != peer_hash:
                differing.append(index)
        return differing

    def _compare_keys(self, member: int, query: RecordsQuery) -> Work[None]:
        """Compare the records in some leaves, send those that the peer lacks, and then respond."""
        reader = self.reader
        began = reader.env.now
        queried = query.leaves[: BULK_LEAVES_ACCEPTED_MAX if query.bulk_records_max else KEYS_MAX]
        leaves = {leaf for leaf in queried if 0 <= leaf < LEAVES}
        spans = spans_of(sorted(leaves), 0)
        theirs = dict(
            zip(query.keys[: KEYS_MAX * SIZE_FACTOR_MAX], unpack_hashes(query.hashes), strict=False)
        )
        # Number of further records that can be compared for this query.
        remaining = min(max(query.bulk_records_max, KEYS_MAX), BULK_RECORDS_MAX)
        # Keys of the records that this node lacks or has in a different version.
        wanted: list[bytes] = []
        # The hashes of this node's records for the keys in ``wanted``, omitting keys for which this
        # node has no record.
        hashes: list[int] = []
        batch = reader.new_batch(member, in_runs=query.bulk_records_max > 0)
        end = query.start  # The key up to which both replicas have been compared.
        cost = 0
        while True:
            self._active_at[member] = reader.env.now
            while not reader.prefetch(spans, end, query.end):
                yield self._allowance
            rows_max = remaining
            if not query.bulk_records_max:
                # Outside a run, sending a record costs much more than ``READ_SHARE`` allows for.
                affordable = self._allowance // (RECORD_READ + RECORD_SENT)
                rows_max = min(remaining, len(theirs) + max(affordable, 1))
            rows, end, cost = reader.read_records(
                spans, end, query.end, self._allowance // READ_SHARE, rows_max
            )
            cost += reader.add_sorted(batch, _differing(rows, theirs, wanted, hashes))
            remaining -= len(rows)
            is_full = remaining <= 0 or REPAIR_BYTES_MAX.is_reached_by(batch.size)
            if end >= query.end or is_full or reader.env.now - began > DIFF_QUERY_WORK.us:
                break
            yield cost or 1
        wanted += [key for key in theirs if key < end and self._lacks(key, leaves)]
        reader.charge_received(len(wanted))
        if not reader.can_compare(spans):
            # The local replica cannot be compared now, for example because it is stale. Count a
            # failure, so that the peer does not consider the partition synced.
            batch.failed += 1
        response = RecordsResponse(query.number, end, wanted, 0, 0, pack_hashes(hashes))
        self._seal(member, query, response, batch)
        yield cost or 1

    def _lacks(self, key: bytes, leaves: set[int]) -> bool:
        """Return whether this node should request a key that only the peer has."""
        return (
            is_record_key(key)
            and leaf_of(key) in leaves
            and not self.reader.is_dropped(key)
            and not self.reader.shared.space.fetches_itself(self.reader.partition_of(leaf_of(key)))
        )

    def _finish(
        self,
        member: int,
        query: RecordsQuery | MissedKeysQuery,
        response: RecordsResponse,
        batch: RepairBatch,
    ) -> None:
        """Respond to a key query once each record sent for it is acknowledged or has failed."""
        if self._open.get(member) is query:
            del self._open[member]
            self._active_at[member] = self.reader.env.now
            response.sent, response.failed = batch.sent, batch.failed
            self.reader.env.send(member, response)
            if BULK_RECORDS_MIN.is_reached_by(batch.sent) and not query.keys:
                self._on_refilling(member)


def _range_of(keys: list[bytes]) -> tuple[bytes, bytes]:
    return min(keys), max(keys) + b"\0"


def _differing(
    rows: list[Row], theirs: dict[bytes, int], wanted: list[bytes], hashes: list[int]
) -> list[Row]:
    """Return the rows that the peer lacks or has in another version.

    ``theirs`` has the peer's hashes by key, and the keys of ``rows`` are removed from it. For each
    record of which the peer has another version, the key is appended to ``wanted`` and this node's
    hash to ``hashes``.
    """
    if not theirs:
        return rows
    differing: list[Row] = []
    for row in rows:
        key, stored = row
        peer_hash = theirs.pop(key, None)
        if peer_hash is not None:
            local_hash = entry_hash(key, stored)
            if peer_hash == local_hash:
                continue
            wanted.append(key)
            hashes.append(local_hash)
        differing.append(row)
    return differing
