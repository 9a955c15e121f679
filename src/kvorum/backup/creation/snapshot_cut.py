"""Makes a one-time backup a snapshot, by merging the nodes' logs into the records it has copied.

The backup is the base of a single restore point (``continuous/``). The result is stored as an
ordinary backup, so it needs no log files.

The logs are followed while the records are copied. The Merkle tree leaves that they have changed
are then rewritten.
"""

from collections.abc import Iterator
from contextlib import closing
from itertools import chain, count, zip_longest
from typing import Final

import msgspec

from kvorum.backup.continuous.coverage import Coverage, begin_base, observe
from kvorum.backup.continuous.disk_watch import DiskWatch
from kvorum.backup.continuous.follower import LogFollower, Poll
from kvorum.backup.continuous.log_file import Base, Batch, Disk
from kvorum.backup.continuous.node_requests import are_too_many, release_logs
from kvorum.backup.continuous.overlay import Overlay, ReadLeaf
from kvorum.backup.continuous.periods import GapCause
from kvorum.backup.continuous.replay import replay
from kvorum.backup.creation.survey import HASHES_TIMEOUT_US
from kvorum.backup.formats.data_file import DataFile
from kvorum.backup.formats.leaf_index import LeafIndex
from kvorum.backup.formats.manifest import atomic_table_ids
from kvorum.backup.repository import Clock
from kvorum.backup.scratch import Scratch, ScratchFailed
from kvorum.client.sync_client import Client
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record

LEASE_SECONDS: Final = 300
POLL_PAUSE_US: Final = 10_000_000
ATTEMPTS: Final = 3  # At least this many restore points are tried.
# If the backup is complete, further points are tried for this long, to outlast a leader election.
POINT_TIMEOUT_US: Final = 10_000_000
POINT_PAUSE_US: Final = 500_000


class SnapshotCut:
    """Follows the nodes' logs for the duration of one backup."""

    def __init__(self, client: Client, now: Clock) -> None:
        self._client = client
        self._reader = client.runtime.draw_id()
        self._follower = LogFollower(client, now, self._reader, LEASE_SECONDS, HASHES_TIMEOUT_US)
        self._batches = Scratch("CREATE TABLE batches (batch)")
        self._latest: Poll | None = None
        self._base: Base | None = None
        self._poll_at = 0
        self.point: Poll | None = None  # The point of the snapshot, once it has been made.
        self.failure: GapCause | None = None  # Why the backup cannot be a snapshot.
        self._watch = DiskWatch({})
        self.lost_nodes: tuple[str, ...] = ()  # The nodes with which the cluster has lost data.

    def begin(self, disks: dict[int, Disk]) -> None:
        """Take the starting point. Call this before the first record is copied.

        ``disks`` are those that the previous backup saw. Each poll updates them.
        """
        self._watch = DiskWatch(disks)
        first = self._poll()
        without_log = [member for member, cause in first.absent.items() if cause is GapCause.NO_LOG]
        if are_too_many(first.topology, without_log):
            self.failure = GapCause.NO_LOG
        else:
            self._base = begin_base(self._poll(), first_file=0)

    def keep_up(self) -> None:
        """Fetch the logs if that is due, so that the nodes need not keep them."""
        if self.failure is None and self._client.runtime.now() >= self._poll_at:
            self._poll()

    def _poll(self) -> Poll:
        self._follower.disks = self._watch.marks
        for fetched in chain(self._follower.poll(), self._follower.fetch()):
            if isinstance(fetched, Batch):
                self._add_batch(fetched)
            else:
                self._add_poll(fetched)
        self._follower.saved = dict(self._follower.cursors)
        self._poll_at = self._client.runtime.now() + POLL_PAUSE_US
        assert self._latest is not None
        return self._latest

    def _add_batch(self, batch: Batch) -> None:
        if self.failure is None:
            try:
                packed = msgspec.msgpack.encode(batch)
                self._batches.write("INSERT INTO batches VALUES (?)", [(packed,)])
            except ScratchFailed:
                self.failure = GapCause.NO_SPACE

    def _add_poll(self, poll: Poll) -> None:
        if self._base is not None:
            observe(self._base, poll, self._latest)
        self._latest = poll
        self.lost_nodes = self._watch.on_poll(poll) or self.lost_nodes

    def finish(
        self,
        contents: LeafIndex,
        unread: dict[int, list[int]],
        restarted: dict[int, list[int]],
        is_incomplete: bool,
        read: ReadLeaf,
        file: DataFile,
    ) -> LeafIndex:
        """Return the backup's leaves as of one restore point, or unchanged if there is none."""
        point = self._take_point(unread, restarted, is_incomplete) if self.failure is None else None
        release_logs(self._client, self._reader, self._follower.cursors)
        if point is None or self._base is None or self.failure is not None:
            return contents
        try:
            with closing(Overlay(contents, read)) as overlay:
                start, tables = self._base.id.start, point.catalog.tables
                replay(overlay, self._saved_batches(), start, point.number, tables)
                contents = _rewritten(contents, overlay, file)
        except ScratchFailed:
            file.abandon_leaf()
            self.failure = GapCause.NO_SPACE
        else:
            self.point = point
        return contents

    def _take_point(
        self, unread: dict[int, list[int]], restarted: dict[int, list[int]], is_incomplete: bool
    ) -> Poll | None:
        assert self._base is not None
        self._base.unread, self._base.restarted = unread, restarted
        self._base.first_point = self._follower.next_number
        coverage = Coverage([self._base])
        point = self._poll()
        runtime = self._client.runtime
        deadline = runtime.now() + POINT_TIMEOUT_US
        for attempt in count(1):
            following = self._poll()
            verdict = coverage.judge(point, following)
            if verdict.cause is None:
                return point
            # After a crash, the other tables lack writes in any case, and the manifest says so.
            atomic = {*map(bytes.fromhex, atomic_table_ids(point.catalog.tables))}
            if is_incomplete and restarted and atomic and atomic.issubset(verdict.complete_tables):
                return point
            if attempt >= ATTEMPTS:
                if is_incomplete or runtime.now() >= deadline:
                    break
                runtime.sleep(POINT_PAUSE_US)
            point = following
        self.failure = verdict.cause
        return None

    def _saved_batches(self) -> Iterator[Batch]:
        for (packed,) in self._batches.read("SELECT batch FROM batches ORDER BY rowid"):
            yield msgspec.msgpack.decode(packed, type=Batch)

    def close(self) -> None:
        self._batches.close()


def _rewritten(contents: LeafIndex, overlay: Overlay, file: DataFile) -> LeafIndex:
    """Append the leaves that the log has changed to ``file``, and return all leaves."""
    by_leaf = {snapshot.leaf: snapshot for snapshot in contents}
    for leaf in overlay.in_file_order(overlay.changed_leaves()):
        if any(new != old for new, old in zip_longest(overlay.rows(leaf), overlay.base_rows(leaf))):
            for key, partition_key, record in overlay.rows(leaf):
                file.add([(key, encode_stored_record(NO_LOCAL_DOT, partition_key, record))])
            by_leaf.pop(leaf, None)
            by_leaf.update((leaf, snapshot) for snapshot in file.finish())
    return LeafIndex(sorted(by_leaf.values()))
