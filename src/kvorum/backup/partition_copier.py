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

from kvorum.backup.data_file import Content, DataFile, Row
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.client.sync_client import Client
from kvorum.errors import PASSING, CommandFailed, KvorumError, Overloaded
from kvorum.model.cluster.regions import entries_of
from kvorum.model.merkle import LEAF_BYTES, LEAVES
from kvorum.model.records.merge import merge
from kvorum.model.records.stored_record import NO_OWN, pack_copy
from kvorum.retry import Patience
from kvorum.wire.messages.backup import CopyAnswer, CopyQuery, HashesAnswer, HashesQuery

GROUP: Final = 64  # Number of partitions that are copied together.
ROUNDS_MAX: Final = 16
# Timeout for a hash request, which a node can serve without reading records.
HASHES_TIMEOUT: Final = 3_000_000
PATIENCE_SECONDS: Final = 60.0  # How long to wait for a majority of the owners.
PAUSE_SECONDS: Final = 0.2
# After this many attempts, the backup continues without an unresponsive remote region.
REMOTE_ATTEMPTS: Final = 3
AWAY_SECONDS: Final = 30.0  # How long a node that did not respond is skipped.

# The packed hashes of all leaves, keyed by partition and then by owner.
Hashes = dict[int, dict[int, bytes]]
# The most recently read snapshot, keyed by leaf and then by member.
Latest = dict[int, dict[int, Content]]
# Called with the percentage of partitions finished and the number of records copied.
Progress = Callable[[int, int], None]


class PartitionCopy(NamedTuple):
    """The result of copying one partition."""

    contents: list[Content]
    lacking: list[str]  # The regions whose acknowledged writes may be missing.
    is_moving: bool  # Whether the partition changed too often for a point-in-time copy.


class Copier:
    """Copies partitions into one data file, skipping the leaves that earlier files contain."""

    def __init__(
        self,
        client: Client,
        file: DataFile,
        known: Iterable[Content],
        read: Callable[[Content], Iterator[Row]],
        takes_short: bool,
        progress: Progress,
        least_w: int,
    ) -> None:
        """Create a copier. ``read`` returns the records of a leaf snapshot in ``known``.

        With ``allow_incomplete``, a single owner is enough if no majority responds. ``min_w`` is
        the smallest write quorum of any table.
        """
        self._least_w = least_w
        # The client's own region, as the topology names it.
        self._region = client._entered().routes.region or ""
        self._given_up: set[str] = set()  # Remote regions that the backup no longer waits for.
        self._client = client
        self._file = file
        self._known = {(content.leaf, content.hash): content for content in known}
        self._read = read
        self._takes_short = takes_short
        self._leaves = LEAVES // client.topology.ring_size  # Number of leaves per partition.
        # For each unresponsive member, the monotonic time until which it is skipped.
        self._away: dict[int, float] = {}
        # The reason to report on failure; replaced by the most recent error.
        self._problem = "they are catching up"
        self._progress = progress
        self._percent = 0  # Percentage of the partitions that are finished.
        self._records = 0  # Number of records read so far.

    def copy_all(self) -> list[PartitionCopy]:
        """Copy all partitions. Raises ``CommandFailed``."""
        copies: list[PartitionCopy] = []
        count = self._client.topology.ring_size
        for first in range(0, count, GROUP):
            self._percent = 100 * first // count
            self._progress(self._percent, self._records)
            group = range(first, min(first + GROUP, count))
            found = self._copy(group)
            copies += [found[partition] for partition in group]
        return copies

    def _copy(self, partitions: Iterable[int]) -> dict[int, PartitionCopy]:
        copies: dict[int, PartitionCopy] = {}
        left = dict.fromkeys(partitions)
        last: Hashes = {}
        latest: Latest = {}
        failed: set[int] = set()  # Members whose records could not be read in the last round.
        for rounds_left in reversed(range(ROUNDS_MAX)):
            hashes, current = self._hashes(left)
            missing: dict[int, list[int]] = {}
            for partition in [*left]:
                owners = hashes[partition]
                complete = self._note_missing(partition, owners, missing)
                if (complete and owners == last.get(partition)) or not rounds_left:
                    contents = self._contents(partition, owners, latest)
                    read = current[partition]
                    if not failed.isdisjoint(owners):
                        read = {each for each in read if self._has_all(partition, owners[each])}
                    lacking = self._lacking(partition, read) + self._leaving(partition)
                    copies[partition] = PartitionCopy(contents, lacking, not complete)
                    del left[partition]
            if not left:
                break
            failed = {
                member
                for member, leaves in missing.items()
                if not self._copy_leaves(member, leaves, latest)
            }
            last = hashes
        return copies

    def _has_all(self, partition: int, hashes: bytes) -> bool:
        """Return whether all leaves with these hashes have been copied."""
        named = enumerate(unpack(f"<{self._leaves}Q", hashes), partition * self._leaves)
        return all(each in self._known for each in named if each[1])

    def _owners(self, partition: int) -> dict[str, tuple[int, ...]]:
        """Return the owners of a partition in each region."""
        topology = self._client.topology
        return {each: entries_of(topology, each)[partition].owners for each in topology.regions}

    def _lacking(self, partition: int, current: set[int]) -> list[str]:
        """Return the regions where a write may exist only on owners that are not in ``current``."""
        return [
            region
            for region, owners in self._owners(partition).items()
            if len(set(owners) - current) >= min(self._least_w, len(owners))
        ]

    def _leaving(self, partition: int) -> list[str]:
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
        """Return the hashes of all responding owners, and the owners that are not catching up.

        Raises ``CommandFailed`` if no majority responds in the client's region.
        """
        patience = Patience(PATIENCE_SECONDS)
        attempts = 0
        while True:
            found, current = self._ask_owners(partitions, is_retry=attempts > 0)
            attempts += 1
            entries = self._client._near.partitions
            unheard = {each: len(set(entries[each].owners) - current[each]) for each in partitions}
            short = [each for each in partitions if 2 * unheard[each] >= len(entries[each].owners)]
            if not short or (self._takes_short and all(found.values())):
                lacking = {
                    region for each in partitions for region in self._lacking(each, current[each])
                }
                awaited = lacking - self._given_up - {self._region}
                if not awaited or attempts >= REMOTE_ATTEMPTS:
                    self._given_up |= awaited
                    return found, current
            elif attempts > 1 and patience.is_over():
                raise CommandFailed(
                    f"{unheard[short[0]]} of the {len(entries[short[0]].owners)} owners of "
                    f"partition {short[0]} are unavailable ({self._problem}), so the backup "
                    "could miss acknowledged writes. Start them and run the same command again, "
                    "or back up the available data with --incomplete"
                )
            if attempts > 1:
                sleep(PAUSE_SECONDS)
                self._client.learn_topology()

    def _ask_owners(
        self, partitions: Iterable[int], is_retry: bool
    ) -> tuple[Hashes, dict[int, set[int]]]:
        """Request the hashes once. Recently unresponsive owners are included only in a retry."""
        now = monotonic()
        asked: dict[int, list[int]] = {}
        for partition in partitions:
            for region, owners in self._owners(partition).items():
                insists = is_retry and region not in self._given_up
                for member in owners:
                    if insists or self._away.get(member, 0) <= now:
                        asked.setdefault(member, []).append(partition)
        found: Hashes = {partition: {} for partition in partitions}
        current: dict[int, set[int]] = {partition: set() for partition in partitions}
        size = self._leaves * LEAF_BYTES
        for member, answer in self._ask_hashes(asked):
            self._away.pop(member, None)
            for place, partition in enumerate(answer.partitions):
                found[partition][member] = answer.hashes[place * size : (place + 1) * size]
                if partition not in answer.behind:
                    current[partition].add(member)
        return found, current

    def _ask_hashes(self, asked: dict[int, list[int]]) -> Iterator[tuple[int, HashesAnswer]]:
        asks = []
        for member, partitions in asked.items():
            ask = ControlRequest(HashesQuery(0, partitions), HashesAnswer, target=member)
            ask.timeout = HASHES_TIMEOUT
            asks.append(ask)
        answers: list[HashesAnswer | KvorumError] = self._client._run_many([*asks], True)
        for member, answer in zip(asked, answers, strict=True):
            if isinstance(answer, KvorumError):
                self._note(member, answer)
            else:
                yield member, answer

    def _note(self, member: int, error: KvorumError) -> None:
        """Record why a member did not respond. Re-raise the error if it is not transient."""
        if not isinstance(error, PASSING):
            raise error
        self._problem = str(error)
        if not isinstance(error, Overloaded):
            self._away[member] = monotonic() + AWAY_SECONDS

    def _note_missing(
        self, partition: int, owners: dict[int, bytes], missing: dict[int, list[int]]
    ) -> bool:
        """Add the leaves to read from each member to ``missing``; return True if there are none."""
        complete = True
        first = partition * self._leaves
        claimed: dict[tuple[int, int], None] = {}
        # Prefer owners in the client's region, and spread the partitions evenly among them.
        near = self._owners(partition).get(self._region, ())
        members = sorted(
            owners, key=lambda member: (member not in near, (member + partition) % (len(near) or 1))
        )
        sources: dict[bytes, int] = {}
        for member in members:
            sources.setdefault(owners[member], member)
        for hashes, member in sources.items():
            for named in enumerate(unpack(f"<{self._leaves}Q", hashes), first):
                if named[1] and named not in self._known and named not in claimed:
                    claimed[named] = None
                    missing.setdefault(member, []).append(named[0])
                    complete = False
        return complete

    def _copy_leaves(self, member: int, leaves: list[int], latest: Latest) -> bool:
        """Copy leaves from a member. Returns False if a request fails."""
        start = b""
        while True:
            ask = ControlRequest(CopyQuery(0, leaves, start), CopyAnswer, target=member)
            ask.repeatable = False  # Resending a slow request would only add to the node's load.
            try:
                answer: CopyAnswer = self._client._run(ask)
            except KvorumError as error:
                self._note(member, error)
                self._file.give_up()
                return False
            done = self._file.add(answer.rows)
            self._records += len(answer.rows)
            self._progress(self._percent, self._records)
            start = answer.next
            if not start:
                done += self._file.finish()
            for content in done:
                self._known[content.leaf, content.hash] = content
                latest.setdefault(content.leaf, {})[member] = content
            if not start:
                return True

    def _contents(self, partition: int, owners: dict[int, bytes], latest: Latest) -> list[Content]:
        """Return the snapshots of a partition's leaves, merged where the owners differ."""
        contents: list[Content] = []
        versions = [unpack(f"<{self._leaves}Q", hashes) for hashes in set(owners.values())]
        for leaf, hashes in enumerate(zip(*versions, strict=True), partition * self._leaves):
            wanted = {each: self._known.get((leaf, each)) for each in hashes if each}
            if None in wanted.values():
                # The leaf changes faster than it can be copied. Use the latest snapshot from each
                # owner, because together they contain all writes from before the backup.
                found = latest.get(leaf, {})
                if not found:
                    raise CommandFailed(
                        f"the records of partition {partition} could not be read from any owner "
                        f"({self._problem}); run the same command again"
                    )
                wanted |= {content.hash: content for content in found.values()}
            held = [content for content in wanted.values() if content is not None]
            if held:
                contents.append(self._merged(held))
        return contents

    def _merged(self, contents: list[Content]) -> Content:
        """Merge snapshots of the same leaf into a new one. A single snapshot is returned as is."""
        if len(contents) == 1:
            return contents[0]
        by_key = attrgetter("engine_key")
        rows = heapq.merge(*map(self._read, contents), key=by_key)
        for _, same in groupby(rows, by_key):
            row, *others = same
            record = row.record
            for other in others:
                record = merge(record, other.record)
            self._file.add([(row.engine_key, pack_copy(NO_OWN, row.partition_key, record))])
        [content] = self._file.finish()
        return self._known.setdefault((content.leaf, content.hash), content)
