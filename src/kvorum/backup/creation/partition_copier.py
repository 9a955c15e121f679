"""Copies the records of a running cluster, one group of partitions at a time.

The client requests the Merkle leaf hashes of a partition from all its owners, and reads the leaves
for which it has no snapshot with that hash. Then it requests the hashes again. If no hash has
changed and all leaves have been copied, the owners held exactly these records between the two
responses. The result is therefore a point-in-time copy, although writes continued. If the owners
differ, their records are merged, as in a get, and so are the hints of fallback nodes. ``survey.py``
decides whether enough nodes were read to find every acknowledged write.

The owners in all regions are queried, because a write that one region has acknowledged may not have
reached the others. Records are read from a remote region only if they differ from those in the
client's region. If a remote region does not respond, the backup continues and reports that region
as missing.

A partition that is written continuously may never return the same hashes twice in a row. After
``ROUNDS_MAX`` rounds its copy is accepted anyway (``partition_copy.py``): each record is intact,
but different records may be from different points in time. If the nodes' logs will be merged into
the copy, they supply the later writes, so the rounds end as soon as all owners are covered.
"""

import heapq
from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from operator import attrgetter
from typing import Final, NamedTuple

from kvorum.backup.consumers import read_internal_table_ids
from kvorum.backup.creation.leaf_aliases import LeafAliases
from kvorum.backup.creation.leaf_reader import LeafReader, Page
from kvorum.backup.creation.partition_copy import PartitionCopy
from kvorum.backup.creation.survey import Survey, Surveyor
from kvorum.backup.formats.data_file import BackupRow, DataFile, LeafSnapshot, empty_snapshot
from kvorum.backup.formats.index_file import pack_index
from kvorum.client.sync_client import Client
from kvorum.errors import CommandFailed
from kvorum.model.key_hashing import table_id_of
from kvorum.model.merkle import LEAVES
from kvorum.model.records.merge import merge
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record

PARTITIONS_PER_GROUP: Final = 64  # Number of partitions that are copied together.
ROUNDS_MAX: Final = 16
# How often a partition is copied if its copy is incomplete although enough nodes are available.
ATTEMPTS_MAX: Final = 3

# Called with the percentage of partitions finished and the number of records copied.
Progress = Callable[[int, int], None]
SnapshotsByLeaf = dict[int, list[LeafSnapshot]]


class PartitionBackup(NamedTuple):
    """The result of copying one partition."""

    packed: bytes  # The leaf snapshots, which are packed to save memory.
    lacking: list[str]  # The regions whose acknowledged writes may be missing.
    is_moving: bool  # Whether the partition changed too often for a point-in-time copy.
    unread: set[int]  # The members whose records or hints may be missing.
    # Those of ``unread`` that had crashed, and whose writes to atomic tables were read.
    restarted: set[int]
    has_atomic_writes: bool  # Whether the copy has all writes to atomic tables.


class _Records(NamedTuple):
    """The records of one partition, as they were read from its current and former owners."""

    snapshots: SnapshotsByLeaf
    members: set[int]  # The intact members whose records the snapshots cover.
    for_atomic: set[int]  # The same members, and those that are covered only for atomic tables.
    first: Survey
    last: Survey
    is_moving: bool


class _Hints(NamedTuple):
    """The hints of one partition."""

    snapshots: SnapshotsByLeaf
    members: set[int]  # The members whose hints the snapshots cover, or that have none.


class PartitionCopier:
    """Copies partitions into one data file, skipping data that earlier backups contain."""

    def __init__(
        self,
        client: Client,
        surveyor: Surveyor,
        file: DataFile,
        known: Iterable[LeafSnapshot],
        aliases: LeafAliases,
        read: Callable[[LeafSnapshot], Iterator[BackupRow]],
        progress: Progress,
        has_log: bool = False,
    ) -> None:
        """Create a copier.

        ``known`` has the snapshots of Merkle tree leaves that are already backed up, and the
        function ``read`` returns the records of such a snapshot.
        """
        self._client = client
        self._surveyor = surveyor
        self._file = file
        self._reader = LeafReader(client, file, read_internal_table_ids(client))
        # The snapshots by leaf and hash. A snapshot is also listed under each of its aliases.
        self._known = {(snapshot.leaf, snapshot.hash): snapshot for snapshot in known}
        self._known |= aliases.resolve(self._known)
        self._aliases = aliases
        self._read = read
        self._has_log = has_log
        self._leaves = LEAVES // client.topology.ring_size  # Number of leaves per partition.
        self._progress = progress
        self._percent = 0  # Percentage of the partitions that are finished.
        self._records = 0  # Number of records read so far.

    def copy_all(self) -> list[PartitionBackup]:
        """Copy all partitions. Raises ``CommandFailed``."""
        copies: list[PartitionBackup] = []
        count = self._client.topology.ring_size
        for first in range(0, count, PARTITIONS_PER_GROUP):
            if 100 * first // count > self._percent:
                # Free the memory for the finished partitions, whose leaves are not looked up again.
                for finished in [each for each in self._known if each[0] < first * self._leaves]:
                    del self._known[finished]
            self._percent = 100 * first // count
            self._report_progress()
            group = range(first, min(first + PARTITIONS_PER_GROUP, count))
            results = self._copy(list(group))
            copies += [results[partition] for partition in group]
        self._aliases.remove_unused()
        return copies

    def _report_progress(self) -> None:
        self._progress(self._percent, self._records)

    def _copy(self, partitions: list[int]) -> dict[int, PartitionBackup]:
        copies: dict[int, PartitionBackup] = {}
        for _ in range(ATTEMPTS_MAX):
            before = self._copy_records(partitions)
            hints = self._copy_hints({number: before[number].first for number in partitions})
            # A hint that was delivered before it could be read is now a record of an owner.
            hinted = [number for number in partitions if before[number].first.with_hints]
            after = before | self._copy_records(hinted)
            partitions = []
            for number, records in sorted(after.items()):
                lacking = records.last.incomplete_regions(records.members, hints[number].members)
                if lacking and not records.last.unavailable_regions:
                    partitions.append(number)
                leaving = self._leaving_regions(records.last)
                members = self._client.topology.members
                copies[number] = PartitionBackup(
                    pack_index(self._contents(before[number], hints[number], records)),
                    lacking + leaving,
                    records.is_moving,
                    records.last.unread(records.members, hints[number].members)
                    | {member.id for member in members if member.region in leaving},
                    set() if leaving else records.for_atomic - records.members,
                    not leaving and records.last.has_atomic_writes(records.for_atomic),
                )
            if not partitions:
                break
        return copies

    def _leaving_regions(self, survey: Survey) -> list[str]:
        """Return the regions that are leaving and have not handed the partition over yet."""
        keepers = {keeper for entry in survey.entries.values() for keeper in entry.keepers}
        regions = {
            member.region for member in self._client.topology.members if member.id in keepers
        }
        return sorted(regions - survey.entries.keys())

    # Reading.

    def _copy_records(self, partitions: list[int]) -> dict[int, _Records]:
        results: dict[int, _Records] = {}
        remaining = {number: PartitionCopy(number, self._known) for number in partitions}
        while remaining:
            missing: dict[int, list[int]] = {}
            for number, survey in self._surveyor.survey(remaining, self._report_progress).items():
                copy = remaining[number]
                copy.add_survey(survey)
                reads = copy.plan_reads(self._surveyor.region)
                is_done = (copy.is_unchanged and not reads) or (self._has_log and copy.is_covered)
                if is_done or len(copy.surveys) == ROUNDS_MAX:
                    results[number] = self._finish(number, remaining.pop(number), bool(reads))
                    continue
                for member, leaf in reads:
                    missing.setdefault(member, []).append(leaf)
            if missing:
                self._copy_leaves(missing, remaining)
        return results

    def _finish(self, partition: int, copy: PartitionCopy, is_moving: bool) -> _Records:
        snapshots, members, for_atomic = copy.result()
        if not for_atomic and copy.is_unreadable:
            raise CommandFailed(
                f"the records of partition {partition} could not be read from any owner "
                f"({self._surveyor.last_error}); run the same command again"
            )
        self._aliases.mark_in_use(copy.reported())
        by_leaf: SnapshotsByLeaf = {}
        for snapshot in sorted(snapshots):
            if snapshot.rows:
                by_leaf.setdefault(snapshot.leaf, []).append(snapshot)
        return _Records(by_leaf, members, for_atomic, copy.surveys[0], copy.surveys[-1], is_moving)

    def _copy_leaves(self, missing: dict[int, list[int]], copies: dict[int, PartitionCopy]) -> None:
        """Copy the given leaves of each member."""
        read: dict[tuple[int, int], LeafSnapshot] = {}
        unreliable: set[tuple[int, int]] = set()
        failed: set[int] = set()
        for page in self._pages(missing, hints=False):
            if page.error is not None:
                failed.add(page.member)
            unreliable.update((page.member, partition) for partition in page.unreliable)
            for node_hash, copied in page.leaves:
                # Keep using an earlier snapshot if only omitted records have changed.
                snapshot = self._known.setdefault((copied.leaf, copied.hash), copied)
                self._known[snapshot.leaf, node_hash] = read[page.member, snapshot.leaf] = snapshot
                self._aliases.add(node_hash, snapshot)
        for member, leaves in missing.items():
            for leaf in leaves:
                if (member, leaf) in read or member not in failed:
                    partition = leaf // self._leaves
                    snapshot = read.get((member, leaf)) or empty_snapshot(leaf)
                    copies[partition].on_read(
                        member, snapshot, (member, partition) not in unreliable
                    )

    def _copy_hints(self, surveys: dict[int, Survey]) -> dict[int, _Hints]:
        hints: dict[int, _Hints] = {}
        wanted: dict[int, list[int]] = {}
        for number, survey in surveys.items():
            hints[number] = _Hints({}, survey.with_hints | survey.without_hints)
            for member in sorted(survey.with_hints):
                first = number * self._leaves
                wanted.setdefault(member, []).extend(range(first, first + self._leaves))
        for page in self._pages(wanted, hints=True):
            for number in page.unreliable if page.error is None else surveys:
                if page.member in surveys[number].with_hints:
                    hints[number].members.discard(page.member)
            for _, snapshot in page.leaves:
                if snapshot.rows:
                    by_leaf = hints[snapshot.leaf // self._leaves].snapshots
                    by_leaf.setdefault(snapshot.leaf, []).append(snapshot)
        return hints

    def _pages(self, wanted: dict[int, list[int]], hints: bool) -> Iterator[Page]:
        if not wanted:
            return
        for page in self._reader.read({each: sorted(wanted[each]) for each in wanted}, hints):
            if page.error is not None:
                self._surveyor.record_failure(page.member, page.error)
            self._records += page.records
            self._report_progress()
            yield page

    # Merging.

    def _contents(self, before: _Records, hints: _Hints, after: _Records) -> list[LeafSnapshot]:
        """Merge the hints with the records that were read before and after them."""
        contents: list[LeafSnapshot] = []
        for leaf in sorted(after.snapshots.keys() | hints.snapshots.keys()):
            records, hinted = after.snapshots.get(leaf, []), hints.snapshots.get(leaf, [])
            if len(records) == 1 and not hinted:
                contents += records
                continue
            sources = [self._read(snapshot) for snapshot in records + hinted]
            if hinted:
                keys = {row.engine_key for snapshot in hinted for row in self._read(snapshot)}
                self._surveyor.catalog.stored.update(map(table_id_of, keys))
                # A hint can hold a deleted value, whose tombstone the owners remove as soon as the
                # hint is delivered. The records from before the hint was read have that tombstone.
                sources += [self._rows_of(each, keys) for each in before.snapshots.get(leaf, [])]
            contents.append(self._merged(sources))
        return contents

    def _rows_of(self, snapshot: LeafSnapshot, keys: set[bytes]) -> Iterator[BackupRow]:
        return (row for row in self._read(snapshot) if row.engine_key in keys)

    def _merged(self, sources: list[Iterator[BackupRow]]) -> LeafSnapshot:
        """Merge several versions of the same leaf into a new snapshot."""
        by_key = attrgetter("engine_key")
        for _, same in groupby(heapq.merge(*sources, key=by_key), by_key):
            row, *others = same
            record = row.record
            for other in others:
                record = merge(record, other.record)
            self._file.add(
                [(row.engine_key, encode_stored_record(NO_LOCAL_DOT, row.partition_key, record))]
            )
        [snapshot] = self._file.finish()
        return self._known.setdefault((snapshot.leaf, snapshot.hash), snapshot)
