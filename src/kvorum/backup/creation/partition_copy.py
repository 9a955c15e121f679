"""Tracks the copy of one partition: which leaves to read from whom, and whose records are covered.

A leaf can change between the response with its hash and the read. The snapshot then has another
hash, but it is a **successor** of the reported state: it has all that state's writes. A leaf with
a damaged record also yields another hash, so a snapshot counts as a successor only if its member
was intact during the read, and afterwards reports that the leaf has really changed.

A member that is catching up after a crash calls all its reads unreliable. They count for atomic
tables if the surveys before and after the read show that this same process has lost nothing.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import compress, count
from struct import unpack

from kvorum.backup.creation.leaf_aliases import SnapshotId
from kvorum.backup.creation.survey import Survey
from kvorum.backup.formats.data_file import LeafSnapshot
from kvorum.model.merkle import LEAF_BYTES


class PartitionCopy:
    """The surveys and reads of one partition. This class does no I/O."""

    def __init__(self, partition: int, known: Mapping[SnapshotId, LeafSnapshot]) -> None:
        """``known`` has all saved snapshots by their hashes at the nodes, and keeps growing."""
        self._partition = partition
        self._known = known
        self.surveys: list[Survey] = []
        self._successors: dict[SnapshotId, LeafSnapshot] = {}
        # The remaining attributes are keyed by member and leaf.
        self._requested: dict[tuple[int, int], int] = {}  # The hashes that this round asks for.
        self._read: set[tuple[int, int]] = set()  # This round's reads.
        self._reliable: set[tuple[int, int]] = set()  # This round's reads from intact members.
        self._latest: dict[tuple[int, int], LeafSnapshot] = {}
        self._failures: Counter[tuple[int, int]] = Counter()

    def _leaves(self, packed: bytes) -> Iterator[SnapshotId]:
        """Yield the leaves that have records, with their hashes."""
        hashes = unpack(f"<{len(packed) // LEAF_BYTES}Q", packed)
        return zip(
            compress(count(self._partition * len(hashes)), hashes),
            filter(None, hashes),
            strict=True,
        )

    def reported(self) -> set[SnapshotId]:
        """Return the leaves and hashes of all members in the latest survey."""
        return {
            each for packed in {*self.surveys[-1].hashes.values()} for each in self._leaves(packed)
        }

    def add_survey(self, survey: Survey) -> None:
        """Begin a round, and judge the reads of the previous round."""
        self.surveys.append(survey)
        reported: dict[int, set[SnapshotId]] = {}
        for (member, leaf), wanted in self._requested.items():
            if (leaf, wanted) in self._known:
                continue
            if member not in reported:
                reported[member] = set(self._leaves(survey.hashes.get(member, b"")))
            if self._is_reliable(member, leaf) and (leaf, wanted) not in reported[member]:
                self._successors[leaf, wanted] = self._latest[member, leaf]
            else:
                self._failures[member, leaf] += 1
        self._requested, self._read, self._reliable = {}, set(), set()

    def _is_reliable(self, member: int, leaf: int) -> bool:
        """Return whether a read between the last two surveys has missed no record of its member."""
        before, after = self.surveys[-2:]
        if member in before.intact_for_atomic and member in after.intact_for_atomic:
            is_same_process = before.restarted[member] == after.restarted[member]
            return is_same_process and (member, leaf) in self._read
        return member in after.intact and (member, leaf) in self._reliable

    def plan_reads(self, region: str) -> list[tuple[int, int]]:
        """Return the member and the leaf for each reported hash that has no snapshot yet."""
        survey = self.surveys[-1]
        local = survey.entries[region].owners
        # Prefer intact owners in the client's region, and spread the partitions evenly among them.
        members = sorted(
            survey.hashes,
            key=lambda member: (
                member not in local,
                member not in survey.intact,
                member not in survey.intact_for_atomic,
                (member + self._partition) % len(local),
            ),
        )
        missing = {
            packed: [each for each in self._leaves(packed) if each not in self._known]
            for packed in {*survey.hashes.values()}
        }
        failures = self._failures
        sources: dict[SnapshotId, int] = {}
        for member in members:
            for leaf, wanted in missing[survey.hashes[member]]:
                chosen = sources.setdefault((leaf, wanted), member)
                if failures and failures[member, leaf] < failures[chosen, leaf]:
                    sources[leaf, wanted] = member
        self._requested = {(member, leaf): wanted for (leaf, wanted), member in sources.items()}
        return list(self._requested)

    def on_read(self, member: int, snapshot: LeafSnapshot, is_reliable: bool) -> None:
        self._latest[member, snapshot.leaf] = snapshot
        self._read.add((member, snapshot.leaf))
        if is_reliable:
            self._reliable.add((member, snapshot.leaf))

    @property
    def is_unchanged(self) -> bool:
        """Whether the last two surveys have the same hashes."""
        return len(self.surveys) > 1 and self.surveys[-1].hashes == self.surveys[-2].hashes

    @property
    def is_covered(self) -> bool:
        """Whether the copy has all writes that the responding members had when it began."""
        if len(self.surveys) < 2:
            return False
        _, covered, for_atomic = self.result()
        last = self.surveys[-1]
        # A member that is catching up may finish soon, unless it waits for an unreachable owner.
        return (for_atomic if last.blocking else covered) == last.hashes.keys()

    @property
    def is_unreadable(self) -> bool:
        """Whether there is a leaf of which no member's records could be read."""
        reported = self.reported()
        read = {leaf for _, leaf in self._latest} | {
            each[0] for each in reported if each in self._known
        }
        return any(leaf not in read for leaf, _ in reported)

    def result(self) -> tuple[set[LeafSnapshot], set[int], set[int]]:
        """Return the snapshots to merge, and the intact members whose records they cover.

        The third result also has the members that are covered only for atomic tables.
        """
        snapshots: set[LeafSnapshot] = set()
        covered: set[int] = set()
        for_atomic: set[int] = set()
        resolved: dict[bytes, list[LeafSnapshot | None]] = {}
        for member, last in self.surveys[-1].hashes.items():
            # The first survey is not used. In that round, a hint may have been delivered after the
            # owner's response, but before the fallback node reported that it has no hints.
            later = self.surveys[:0:-1]
            states = [each for each in later if member in each.intact]
            states += [each for each in later if member in each.intact_for_atomic]
            for state in states:
                packed = state.hashes[member]
                if packed not in resolved:
                    resolved[packed] = [
                        self._known.get(each) or self._successors.get(each)
                        for each in self._leaves(packed)
                    ]
                found = resolved[packed]
                if all(found):
                    for_atomic.add(member)
                    if member in state.intact:
                        covered.add(member)
                    break
            else:
                found = [
                    self._known.get(each) or self._latest.get((member, each[0]))
                    for each in self._leaves(last)
                ]
            snapshots.update(filter(None, found))
        return snapshots, covered, for_atomic
