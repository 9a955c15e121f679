"""Decides whether a damaged node gives up its files: one pure function, with a row for each rule.

``survey.py`` gathers the facts, and ``repair.py`` acts on the verdict. Each partition must keep a
complete replica on another node. **No wait overrides that rule.**
"""

from collections.abc import Callable
from enum import Enum, auto
from typing import Final, NamedTuple

# A node that cannot hand over its data gives the other owners this many rounds to vouch for it.
ROUNDS_BEFORE_REPLACING: Final = 20


class Verdict(Enum):
    """What a damaged node does next."""

    WAIT = auto()  # It keeps its files in place, and asks again.
    REFILL = auto()  # The other owners have all its data, so it sets its files aside.
    REPLACE = auto()  # It cannot hand over its data, so it archives its files and refills.


class Files(Enum):
    """What a node can still do with its damaged files."""

    READABLE = auto()  # It serves them, and anti-entropy can compare all of their records.
    PARTLY_READABLE = auto()  # It serves them, but unreadable records stop anti-entropy.
    FAILED = auto()  # It runs, but its store accepts no writes.
    UNUSABLE = auto()  # It cannot start on them.

    @property
    def are_served(self) -> bool:
        return self in (Files.READABLE, Files.PARTLY_READABLE)


class Facts(NamedTuple):
    """What one round of the survey has shown. "Owners" are the other owners of its partitions."""

    files: Files
    # Some partition has no other owner in this node's region.
    is_only_owner: bool
    any_owner_responds: bool
    all_owners_respond: bool
    # All owners have the current topology, and say that they have all data and can sync it.
    all_owners_vouch: bool
    # An owner with a lower id is damaged or being refilled. Damaged nodes refill in that order.
    earlier_owner_is_damaged: bool
    # An owner cannot start on its files either.
    owner_is_unusable: bool
    # Each partition has a complete replica on an owner that does not rely on this node's replica.
    has_other_replicas: bool
    # An owner may yet turn out to have a complete replica, because it is silent, its topology is
    # outdated, or its store has failed.
    owner_may_recover: bool
    # The disk has no room for old and new files, and some partition has only one source. If
    # the node deleted its files before the refill, one more lost disk would lose the partition.
    lacks_room_for_second_copy: bool
    # Anti-entropy has given all owners everything that this node has, and they have synced it.
    is_handed_over: bool = False
    # The number of earlier rounds, without a gap, that ended in ``Reason.LAST_CHANCE``.
    last_chances: int = 0

    @property
    def may_hand_over(self) -> bool:
        """Whether comparisons with the owners count toward the handover in this round."""
        return self.all_owners_vouch and not self.earlier_owner_is_damaged


class Reason(Enum):
    """Why a verdict was reached. The value completes the log event ``refill_postponed``."""

    ONLY_OWNER = "this node is the only owner of a partition"
    NOTHING_TO_HAND_OVER = "the other owners had compared all records with this node"
    NO_ROOM = (
        "the disk has no room for both the old and the new files, and no two other nodes vouch "
        "for the data; make room for three times the size of the files, or replace the node"
    )
    HANDED_OVER = "the other owners have all data of this node"
    SEVERAL_UNUSABLE = "another owner cannot use its files, so the two may have the only replicas"
    NO_RESPONSE = "no other owner responds"
    HANDING_OVER = "the other owners may not have all data of this node yet"
    OWNER_SILENT = "this node serves its files for as long as another owner is unreachable"
    REPLICA_UNKNOWN = "no other complete replica of some partition is known yet"
    LAST_REPLICA = "this node has the last complete replica of a partition"
    LAST_CHANCE = "this node cannot hand over its data, and will soon start with new files"
    CANNOT_HAND_OVER = "this node cannot hand over its data"

    @property
    def needs_operator(self) -> bool:
        """Whether the node will wait until an operator acts."""
        return self in (
            Reason.ONLY_OWNER,
            Reason.NO_ROOM,
            Reason.SEVERAL_UNUSABLE,
            Reason.LAST_REPLICA,
        )


class Rule(NamedTuple):
    verdict: Verdict
    reason: Reason
    applies: Callable[[Facts], bool]


_WAIT, _REFILL, _REPLACE = Verdict.WAIT, Verdict.REFILL, Verdict.REPLACE

# The first rule that applies decides.
RULES: Final = (
    Rule(_WAIT, Reason.ONLY_OWNER, lambda f: f.is_only_owner),
    # The other owners have everything.
    Rule(
        _REFILL,
        Reason.NOTHING_TO_HAND_OVER,
        lambda f: f.files is Files.UNUSABLE and f.all_owners_vouch,
    ),
    Rule(_WAIT, Reason.NO_ROOM, lambda f: f.is_handed_over and f.lacks_room_for_second_copy),
    Rule(_REFILL, Reason.HANDED_OVER, lambda f: f.is_handed_over),
    # The files may have writes that no other owner has, and waiting can still save these.
    Rule(_WAIT, Reason.SEVERAL_UNUSABLE, lambda f: f.owner_is_unusable),
    Rule(_WAIT, Reason.NO_RESPONSE, lambda f: not f.any_owner_responds),
    Rule(_WAIT, Reason.HANDING_OVER, lambda f: f.files is Files.READABLE),
    Rule(_WAIT, Reason.OWNER_SILENT, lambda f: f.files.are_served and not f.all_owners_respond),
    # The handover cannot finish. The files are replaced only if each partition survives that.
    Rule(_WAIT, Reason.REPLICA_UNKNOWN, lambda f: not f.has_other_replicas and f.owner_may_recover),
    Rule(_WAIT, Reason.LAST_REPLICA, lambda f: not f.has_other_replicas),
    Rule(_WAIT, Reason.LAST_CHANCE, lambda f: f.last_chances < ROUNDS_BEFORE_REPLACING),
    Rule(_REPLACE, Reason.CANNOT_HAND_OVER, lambda f: True),
)


def decide(facts: Facts) -> tuple[Verdict, Reason]:
    """Return what a damaged node does, and why."""
    rule = next(rule for rule in RULES if rule.applies(facts))
    return rule.verdict, rule.reason
