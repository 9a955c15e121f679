"""The file in which a data directory records its damage, and how far the repair has come.

``protocol/health/repair.py`` describes the repair. The file stays in place when the other files
are set aside, so that a crash at any step resumes the repair, and so that attempts can be counted.
"""

from enum import Enum
from typing import Final

import msgspec

from kvorum.base.durations import DAY_SECONDS
from kvorum.storage.engine import EngineDamaged
from kvorum.storage.filesystem import FileSystem
from kvorum.storage.identity import DirectoryDamaged
from kvorum.storage.wal_replay import WalCorrupt, WalTooNew

DAMAGE_FILE: Final = "damage.json"
FORMAT: Final = 2
REASON_LENGTH_MAX: Final = 500
# Files that return wrong rows after this many verifications are not used any more.
VERIFICATIONS_MAX: Final = 3


def is_damage(error: Exception) -> bool:
    """Return whether a failure to open a store proves that its files are damaged."""
    kinds = (EngineDamaged, DirectoryDamaged, WalCorrupt)
    return isinstance(error, kinds) and not isinstance(error, WalTooNew)


class RepairStage(Enum):
    """The stages of a repair, in order."""

    FOUND = "found"  # The damaged files are still in place.
    CONFIRMED = "confirmed"  # The other owners have all data, so the files are being set aside.
    REFILLING = "refilling"  # The node runs on new files, and keeps the damaged ones.
    DONE = "done"


class Source(msgspec.Struct, frozen=True, array_like=True):
    """The store of a member at the time when it vouched for the data of the damaged files."""

    member: int
    store_id: str  # This id and the nonce are hexadecimal.
    start_count: int
    nonce: str
    corrupt_rows: int  # The number that the member had found since that start.


# Groups of sources. The sources of one group each had all data of the same partitions.
Sources = tuple[tuple[Source, ...], ...]


class Votes(msgspec.Struct, frozen=True, array_like=True):
    """The state of a voter on topology changes (``features/rebalancing/paxos.py``)."""

    disk: str  # The id under which the topology knows the voter's data directory.
    epoch: int  # The epoch of the voter's topology.
    state: bytes  # The encoded promise and vote for the successor of that topology.


class DamageReport(msgspec.Struct, frozen=True):
    """The latest damage of a data directory."""

    format: int = FORMAT
    stage: RepairStage = RepairStage.DONE
    reason: str = ""
    found_at: int = 0  # In seconds since 1970, or 0 if the directory has never been damaged.
    engine: str = ""  # The engine of the damaged files, which the new files use too.
    refills: tuple[int, ...] = ()  # When the refills of the last day began.
    # Whether the damaged files must outlast the refill, because the node cannot hand their data
    # over. Until the refill is confirmed, the other owners can still make that unnecessary.
    archives: bool = False
    # How often the files have returned wrong rows although the node had verified them at its start.
    relapses: int = 0
    # The owners that have vouched for the files. These may be deleted once a source of each group
    # has supplied the new ones (``protocol/health/source_check.py``). Format 1 lacks this field.
    sources: Sources | None = None
    # The same for the files of earlier refills, if this damage has interrupted one.
    earlier_sources: Sources = ()
    # The votes in the files that the latest refill has replaced, if the node could still vote.
    votes: Votes | None = None

    @property
    def needed_sources(self) -> Sources:
        """The sources of all files that are set aside. An empty group stands for unknown ones."""
        if self.sources is not None:
            return self.earlier_sources + self.sources
        # Compatibility with data of 0.5.0: it set files aside without recording their sources.
        has_set_aside = self.stage in (RepairStage.CONFIRMED, RepairStage.REFILLING)
        return ((),) if has_set_aside and not self.archives else ()

    @property
    def has_two_sources(self) -> bool:
        """Whether two owners have just vouched for each partition of the files that are set aside.

        The data then outlasts the loss of one more disk, even if the files are deleted at once.
        """
        needed, latest = self.needed_sources, self.sources or ()
        return bool(needed) and all(len(group) > 1 and group in latest for group in needed)

    @property
    def is_in_place(self) -> bool:
        """Whether any of the damaged files may not have been set aside yet."""
        return self.stage in (RepairStage.FOUND, RepairStage.CONFIRMED)

    @property
    def is_unusable(self) -> bool:
        """Whether the node must not start on the files that are in place."""
        return self.stage is RepairStage.CONFIRMED or (self.is_in_place and self.archives)

    def unusable(self) -> "DamageReport":
        return msgspec.structs.replace(self, archives=True)

    def found_again(self) -> "DamageReport":
        """Return the report after new damage was found in files that had been verified.

        The files may have the only replica of a write, so the node verifies them again.
        """
        relapses = self.relapses + 1
        archives = self.archives or relapses >= VERIFICATIONS_MAX
        return msgspec.structs.replace(self, relapses=relapses, archives=archives)

    def found(self, reason: str, now: int, engine: str) -> "DamageReport":
        """Return the report after damage was found at the time ``now``."""
        recent = tuple(at for at in self.refills if abs(now - at) < DAY_SECONDS)
        if self.is_in_place:
            return msgspec.structs.replace(self, refills=recent)
        reason = reason[:REASON_LENGTH_MAX].encode(errors="replace").decode()
        report = DamageReport(FORMAT, RepairStage.FOUND, reason, max(now, 1), engine, recent)
        return msgspec.structs.replace(
            report, sources=(), earlier_sources=self.needed_sources, votes=self.votes
        )

    def confirmed(
        self, now: int, archives: bool, sources: Sources, votes: Votes | None = None
    ) -> "DamageReport":
        return msgspec.structs.replace(
            self,
            format=FORMAT,
            stage=RepairStage.CONFIRMED,
            refills=(*self.refills, now),
            archives=archives,
            sources=sources,
            votes=votes,
        )

    def refilling(self) -> "DamageReport":
        return msgspec.structs.replace(self, stage=RepairStage.REFILLING)

    def done(self) -> "DamageReport":
        return msgspec.structs.replace(self, stage=RepairStage.DONE, sources=(), earlier_sources=())


def read_damage_report(files: FileSystem) -> DamageReport:
    """Return the directory's report, or an empty one. Raises `OSError`."""
    if DAMAGE_FILE not in files.names():
        return DamageReport()
    try:
        return msgspec.json.decode(files.read(DAMAGE_FILE), type=DamageReport)
    except (msgspec.DecodeError, UnicodeDecodeError):
        # Any damage that the report described is found again by the checks that found it first.
        return DamageReport()


def write_damage_report(files: FileSystem, report: DamageReport) -> None:
    """Write the report and sync it to disk. Raises `OSError`."""
    files.replace(DAMAGE_FILE, msgspec.json.encode(report) + b"\n")
