"""Copies the records of a running cluster, one group of partitions at a time.

The client requests the Merkle leaf hashes of a partition from all its owners, and reads the leaves
for which it has no snapshot with that hash. Then it requests the hashes again. If no hash has
changed and all leaves have been copied, the owners held exactly these records between the two
responses. The result is therefore a point-in-time copy, although writes continued. If the owners
differ, their records are merged, as in a get. A majority of the owners must respond, so that no
acknowledged write is missed.

The owners in all regions are queried, because a write that one region has acknowledged may not have
reached the others. Records are read from a remote region only if they differ from those in the
client's region. If a remote region does not respond, the backup continues and reports that region
as missing.

A partition that is written continuously may never return the same hashes twice in a row. After
``ROUNDS_MAX`` rounds its copy is accepted anyway: each record is intact, but different records may
be from different points in time.
"""

import heapq
from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from operator import attrgetter
from struct import unpack
from time import monotonic, sleep
from typing import Final, NamedTuple

from kvorum.backup.consumers import read_internal_table_ids
from kvorum.backup.data_file import BackupRow, DataFile, LeafSnapshot
from kvorum.backup.leaf_aliases import LeafAliases
from kvorum.backup.leaf_reader import LeafReader
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.client.sync_client import Client
from kvorum.errors import TRANSIENT_ERRORS, CommandFailed, KvorumError, Overloaded
from kvorum.model.cluster.regions import entries_of
from kvorum.model.merkle import LEAF_BYTES, LEAVES
from kvorum.model.records.merge import merge
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.retry import ProgressTimeout
from kvorum.wire.messages.backup import HashesAnswer, HashesQuery

PARTITIONS_PER_GROUP: Final = 64  # Number of partitions that are copied together.
ROUNDS_MAX: Final = 16
# Timeout for a hash request, which a node can serve without reading records.
HASHES_TIMEOUT_US: Final = 3_000_000
MAJORITY_TIMEOUT_SECONDS: Final = 60.0  # How long to wait for a majority of the owners.
PAUSE_SECONDS: Final = 0.2
# After this many attempts, the backup continues without an unresponsive remote region.
REMOTE_ATTEMPTS: Final = 3
# After a node fails to respond, the backup sends it no requests for this long.
SKIP_UNRESPONSIVE_SECONDS: Final = 30.0

# The packed hashes of all leaves, keyed by partition and then by owner.
Hashes = dict[int, dict[int, bytes]]
# The most recently copied records of each Merkle tree leaf, keyed by leaf and then by the member
# that they were read from.
LatestSnapshots = dict[int, dict[int, LeafSnapshot]]
# Called with the percentage of partitions finished and the number of records copied.
Progress = Callable[[int, int], None]


class PartitionBackup(NamedTuple):
    """The result of copying one partition."""

    contents: list[LeafSnapshot]
    lacking: list[str]  # The regions whose acknowledged writes may be missing.
    is_moving: bool  # Whether the partition changed too often for a point-in-time copy.


class PartitionCopier:
    """Copies partitions into one data file, skipping data that earlier backups contain."""

    def __init__(
        self,
        client: Client,
        file: DataFile,
        known: Iterable[LeafSnapshot],
        aliases: LeafAliases,
        read: Callable[[LeafSnapshot], Iterator[BackupRow]],
        allow_incomplete: bool,
        progress: Progress,
        min_w: int,
    ) -> None:
        """Create a copier.

        ``known`` has the snapshots of Merkle tree leaves that are already backed up, and the
        function ``read`` returns the records of such a snapshot. With ``allow_incomplete``, a
        single owner is enough if no majority responds. ``min_w`` is the smallest write quorum of
        any table.
        """
        self._min_w = min_w
        # The client's own region, as the topology names it.
        self._region = client._entered().routes.region or ""
        self._skipped_regions: set[str] = (
            set()
        )  # Remote regions that did not respond, and that the backup no longer waits for.
        self._client = client
        self._file = file
        self._reader = LeafReader(client, file, read_internal_table_ids(client))
        # The snapshots by leaf and hash. A snapshot is also listed under each of its aliases.
        self._known = {(snapshot.leaf, snapshot.hash): snapshot for snapshot in known}
        self._known |= aliases.resolve(self._known)
        self._aliases = aliases
        self._read = read
        self._allow_incomplete = allow_incomplete
        self._leaves = LEAVES // client.topology.ring_size  # Number of leaves per partition.
        # For each unresponsive member, the monotonic time until which it is skipped.
        self._skip_until: dict[int, float] = {}
        # The reason that is reported if the backup fails. Each error from a node replaces this
        # default.
        self._last_error = "they are catching up"
        self._progress = progress
        self._percent = 0  # Percentage of the partitions that are finished.
        self._records = 0  # Number of records read so far.

    def copy_all(self) -> list[PartitionBackup]:
        """Copy all partitions. Raises ``CommandFailed``."""
        copies: list[PartitionBackup] = []
        count = self._client.topology.ring_size
        for first in range(0, count, PARTITIONS_PER_GROUP):
            self._percent = 100 * first // count
            self._progress(self._percent, self._records)
            group = range(first, min(first + PARTITIONS_PER_GROUP, count))
            results = self._copy(group)
            copies += [results[partition] for partition in group]
        self._aliases.remove_unused()
        return copies

    def _copy(self, partitions: Iterable[int]) -> dict[int, PartitionBackup]:
        copies: dict[int, PartitionBackup] = {}
        remaining = dict.fromkeys(partitions)
        previous_hashes: Hashes = {}
        latest: LatestSnapshots = {}
        # Members whose records could not be read in the previous pass over these partitions.
        failed: set[int] = set()
        for rounds_left in reversed(range(ROUNDS_MAX)):
            hashes, current = self._hashes(remaining)
            missing: dict[int, list[int]] = {}
            for partition in [*remaining]:
                owners = hashes[partition]
                complete = self._collect_missing(partition, owners, missing)
                if (complete and owners == previous_hashes.get(partition)) or not rounds_left:
                    snapshots = self._snapshots(partition, owners, latest)
                    read = current[partition]
                    if not failed.isdisjoint(owners):
                        read = {owner for owner in read if self._has_all(partition, owners[owner])}
                    lacking = self._incomplete_regions(partition, read) + self._leaving_regions(
                        partition
                    )
                    copies[partition] = PartitionBackup(snapshots, lacking, not complete)
                    del remaining[partition]
            if not remaining:
                break
            failed = self._copy_leaves(missing, latest) if missing else set()
            previous_hashes = hashes
        return copies

    def _has_all(self, partition: int, hashes: bytes) -> bool:
        """Return whether all leaves with these hashes have been copied."""
        snapshot_ids = enumerate(unpack(f"<{self._leaves}Q", hashes), partition * self._leaves)
        return all(snapshot_id in self._known for snapshot_id in snapshot_ids if snapshot_id[1])

    def _owners(self, partition: int) -> dict[str, tuple[int, ...]]:
        """Return the owners of a partition in each region."""
        topology = self._client.topology
        return {
            region: entries_of(topology, region)[partition].owners for region in topology.regions
        }

    def _incomplete_regions(self, partition: int, current: set[int]) -> list[str]:
        """Return the regions in which the backup may have missed an acknowledged write.

        ``current`` has the owners that responded and have up-to-date data. The backup misses a
        write if none of these owners has stored it.
        """
        return [
            region
            for region, owners in self._owners(partition).items()
            if len(set(owners) - current) >= min(self._min_w, len(owners))
        ]

    def _leaving_regions(self, partition: int) -> list[str]:
        """Return the regions that are leaving and have not handed this partition over yet."""
        topology = self._client.topology
        keepers = {
            keeper
            for region in topology.regions
            for keeper in entries_of(topology, region)[partition].keepers
        }
        if not keepers:
            return []
        regions = {member.region for member in topology.members if member.id in keepers}
        return sorted(regions - set(topology.regions))

    def _hashes(self, partitions: Iterable[int]) -> tuple[Hashes, dict[int, set[int]]]:
        """Fetch the Merkle leaf hashes of these partitions from all owners that respond.

        Also returns the owners whose data is up to date, which excludes those that are still
        catching up on missed writes. Raises ``CommandFailed`` if no majority responds in the
        client's region.
        """
        timeout = ProgressTimeout(MAJORITY_TIMEOUT_SECONDS)
        attempts = 0
        while True:
            hashes, current = self._query_owners(partitions, is_retry=attempts > 0)
            attempts += 1
            entries = self._client._near.partitions
            unavailable = {
                partition: len(set(entries[partition].owners) - current[partition])
                for partition in partitions
            }
            below_majority = [
                partition
                for partition in partitions
                if 2 * unavailable[partition] >= len(entries[partition].owners)
            ]
            if not below_majority or (self._allow_incomplete and all(hashes.values())):
                lacking = {
                    region
                    for partition in partitions
                    for region in self._incomplete_regions(partition, current[partition])
                }
                awaited = lacking - self._skipped_regions - {self._region}
                if not awaited or attempts >= REMOTE_ATTEMPTS:
                    self._skipped_regions |= awaited
                    return hashes, current
            elif attempts > 1 and timeout.is_over():
                first = below_majority[0]
                raise CommandFailed(
                    f"{unavailable[first]} of the {len(entries[first].owners)} owners of "
                    f"partition {first} are unavailable ({self._last_error}), so the backup "
                    "could miss acknowledged writes. Start those nodes and run the same command "
                    "again, or back up the available data with --incomplete"
                )
            if attempts > 1:
                sleep(PAUSE_SECONDS)
                self._client.learn_topology()

    def _query_owners(
        self, partitions: Iterable[int], is_retry: bool
    ) -> tuple[Hashes, dict[int, set[int]]]:
        """Send one round of hash requests to the owners.

        Owners that recently failed to respond are skipped, unless this is a retry.
        """
        now = monotonic()
        partitions_by_member: dict[int, list[int]] = {}
        for partition in partitions:
            for region, owners in self._owners(partition).items():
                must_retry = is_retry and region not in self._skipped_regions
                for member in owners:
                    if must_retry or self._skip_until.get(member, 0) <= now:
                        partitions_by_member.setdefault(member, []).append(partition)
        hashes: Hashes = {partition: {} for partition in partitions}
        current: dict[int, set[int]] = {partition: set() for partition in partitions}
        size = self._leaves * LEAF_BYTES
        for member, response in self._request_hashes(partitions_by_member):
            self._skip_until.pop(member, None)
            for index, partition in enumerate(response.partitions):
                hashes[partition][member] = response.hashes[index * size : (index + 1) * size]
                if partition not in response.behind:
                    current[partition].add(member)
        return hashes, current

    def _request_hashes(
        self, partitions_by_member: dict[int, list[int]]
    ) -> Iterator[tuple[int, HashesAnswer]]:
        requests = []
        for member, partitions in partitions_by_member.items():
            request = ControlRequest(HashesQuery(0, partitions), HashesAnswer, target=member)
            request.timeout = HASHES_TIMEOUT_US
            requests.append(request)
        responses: list[HashesAnswer | KvorumError] = self._client._run_many([*requests], True)
        for member, response in zip(partitions_by_member, responses, strict=True):
            if isinstance(response, KvorumError):
                self._record_failure(member, response)
            else:
                yield member, response

    def _record_failure(self, member: int, error: KvorumError) -> None:
        """Record why a member did not respond. Re-raise the error if it is not transient."""
        if not isinstance(error, TRANSIENT_ERRORS):
            raise error
        self._last_error = str(error)
        if not isinstance(error, Overloaded):
            self._skip_until[member] = monotonic() + SKIP_UNRESPONSIVE_SECONDS

    def _collect_missing(
        self, partition: int, owners: dict[int, bytes], missing: dict[int, list[int]]
    ) -> bool:
        """Work out which Merkle tree leaves must still be read, and from which member.

        Adds those leaves to ``missing``, and returns True if there are none.
        """
        complete = True
        first = partition * self._leaves
        assigned: dict[tuple[int, int], None] = {}
        # Prefer owners in the client's region, and spread the partitions evenly among them.
        local_owners = self._owners(partition).get(self._region, ())
        members = sorted(
            owners,
            key=lambda member: (
                member not in local_owners,
                (member + partition) % (len(local_owners) or 1),
            ),
        )
        sources: dict[bytes, int] = {}
        for member in members:
            sources.setdefault(owners[member], member)
        for hashes, member in sources.items():
            for snapshot_id in enumerate(unpack(f"<{self._leaves}Q", hashes), first):
                if (
                    snapshot_id[1]
                    and snapshot_id not in self._known
                    and snapshot_id not in assigned
                ):
                    assigned[snapshot_id] = None
                    missing.setdefault(member, []).append(snapshot_id[0])
                    complete = False
        return complete

    def _copy_leaves(self, missing: dict[int, list[int]], latest: LatestSnapshots) -> set[int]:
        """Copy the given leaves of each member. Returns the members at which a request failed."""
        failed: set[int] = set()
        for page in self._reader.read(missing):
            if page.error is not None:
                self._record_failure(page.member, page.error)
                failed.add(page.member)
            self._records += page.records
            self._progress(self._percent, self._records)
            for node_hash, copied in page.leaves:
                # Keep using an earlier snapshot if only omitted records have changed.
                snapshot = self._known.setdefault((copied.leaf, copied.hash), copied)
                self._known[snapshot.leaf, node_hash] = snapshot
                self._aliases.add(node_hash, snapshot)
                latest.setdefault(snapshot.leaf, {})[page.member] = snapshot
        return failed

    def _snapshots(
        self, partition: int, owners: dict[int, bytes], latest: LatestSnapshots
    ) -> list[LeafSnapshot]:
        """Return the snapshots of a partition's leaves, merged where the owners differ."""
        snapshots: list[LeafSnapshot] = []
        versions = [unpack(f"<{self._leaves}Q", hashes) for hashes in set(owners.values())]
        for leaf, hashes in enumerate(zip(*versions, strict=True), partition * self._leaves):
            wanted = {
                leaf_hash: self._known.get((leaf, leaf_hash)) for leaf_hash in hashes if leaf_hash
            }
            self._aliases.mark_in_use(leaf, wanted)
            if None in wanted.values():
                # This Merkle tree leaf changes faster than it can be copied. Use the latest
                # snapshot from each owner, because together these snapshots contain all writes that
                # were made before the backup started.
                latest_by_member = latest.get(leaf, {})
                if not latest_by_member:
                    raise CommandFailed(
                        f"the records of partition {partition} could not be read from any owner "
                        f"({self._last_error}); run the same command again"
                    )
                wanted |= {snapshot.hash: snapshot for snapshot in latest_by_member.values()}
            available = {each.hash: each for each in wanted.values() if each and each.rows}
            if available:
                snapshots.append(self._merged([*available.values()]))
        return snapshots

    def _merged(self, snapshots: list[LeafSnapshot]) -> LeafSnapshot:
        """Merge snapshots of the same leaf into a new one. A single snapshot is returned as is."""
        if len(snapshots) == 1:
            return snapshots[0]
        by_key = attrgetter("engine_key")
        rows = heapq.merge(*map(self._read, snapshots), key=by_key)
        for _, same in groupby(rows, by_key):
            row, *others = same
            record = row.record
            for other in others:
                record = merge(record, other.record)
            self._file.add(
                [(row.engine_key, encode_stored_record(NO_LOCAL_DOT, row.partition_key, record))]
            )
        [snapshot] = self._file.finish()
        return self._known.setdefault((snapshot.leaf, snapshot.hash), snapshot)
