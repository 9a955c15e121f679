"""Quorum arithmetic: decides whether a request has enough answers, not yet, or never will.

The nodes of a request are numbered by their place in the preference list. Each fact about them is a
bit mask over these places: who has acked, who has the write on disk, who may still answer, whose
copy can never reach a disk. So no node counts twice, and every decision takes a few machine
operations. (Dynamo paper, sections 4.5 and 4.6.)
"""

from enum import IntEnum
from typing import TYPE_CHECKING, Final, Literal

from librt.strings import read_i64_le
from mypy_extensions import i64

from kvorum.counters import TableCounts
from kvorum.model.binary import count_bits

if TYPE_CHECKING:
    from kvorum.model.tables import TableSettings


class Durability(IntEnum):
    """The number of a put's ``w`` acks that must come from a disk.

    The numbers are part of the protocol.
    """

    NONE = 0
    ONE = 1
    QUORUM = 2
    ALL = 3


DurabilityName = Literal["none", "one", "quorum", "all"]


class Resolution(IntEnum):
    """The rule by which a table treats concurrent writes.

    The numbers are part of the protocol. A member that does not know the one of a table cannot take
    part: see ``TableRegistry.unknown_to``.
    """

    SIBLINGS = 0  # all are kept
    LWW = 1  # only the last is kept
    ATOMIC = 2  # there are none: one writer changes a key after another
    SET = 3  # of elements (``model/records/crdt_set_map.py``): all are kept
    MAP = 4  # of fields: the last one of each name is shown
    COUNTER = 5  # of what has been added (``model/records/crdt_counter.py``): the sum is shown


ResolutionName = Literal["siblings", "lww", "set", "map", "counter", "atomic"]
KNOWN_RESOLUTIONS: Final = sum(1 << resolution for resolution in Resolution)  # a bit for each
FIRST_RESOLUTIONS: Final = 0b11  # those that every member knows, however old


class RequestSettings:
    """The settings of a table that each request looks at.

    Compiled code reads these attributes directly; one of ``TableSettings`` costs it a call.
    """

    __slots__ = (
        "counts", "durability", "id", "is_current", "number", "r", "resolution", "settings",
        "sloppy", "ttl_seconds", "w",
    )  # fmt: skip

    def __init__(self, settings: "TableSettings") -> None:
        self.settings = settings
        self.id = settings.id
        self.number: i64 = read_i64_le(settings.id, 0)  # the id as frames have it
        self.is_current = True  # until the table is changed or dropped
        self.r = settings.r
        self.w = settings.w
        self.durability: int = settings.durability
        self.sloppy = settings.sloppy
        self.resolution = settings.resolution
        self.ttl_seconds = settings.ttl_seconds
        self.counts: TableCounts | None = None  # for ``counts_of`` in ``protocol/environment.py``


NOT_YET: Final = 0
ENOUGH: Final = 1
NEVER: Final = 2


def disk_acks_needed(durability: int, w: int) -> int:
    """Return how many of ``w`` acks must be ``disk``."""
    if durability == 1:
        return 1
    if durability == 0:
        return 0
    if durability == 2:
        return w // 2 + 1
    return w


def put_verdict(
    acked: int, on_disk: int, pending: int, diskless: int, w: int, disk_needed: int
) -> int:
    """Return ``ENOUGH``, ``NOT_YET`` or ``NEVER`` for a put.

    ``pending`` are the nodes that were asked or can still be asked, and have not failed.
    ``diskless`` are those that will send no durability mark.
    """
    if count_bits(acked) >= w and count_bits(acked & on_disk) >= disk_needed:
        return ENOUGH
    hopeful = acked | pending
    if count_bits(hopeful) < w:
        return NEVER
    if count_bits(hopeful & (on_disk | ~diskless)) < disk_needed:
        return NEVER
    return NOT_YET


def moving_verdict(
    sets: tuple[int, ...],
    acked: int,
    on_disk: int,
    pending: int,
    diskless: int,
    missed: int,
    sloppy: bool,
    w: int,
    disk_needed: int,
) -> int:
    """Return the verdict on a put while its partition moves: each of the ``sets`` must take it.

    ``w`` is counted down to the size of a set. If the table is ``sloppy``, any other node that has
    the write counts for a member that is ``missed``, because it does not answer; and one that has
    it on a disk for a member that keeps it on none.
    """
    verdict = ENOUGH
    hopeful = acked | pending
    for members in sets:
        needed = min(w, members.bit_count())
        disks = min(disk_needed, needed)
        if (
            _taken(members, acked, missed if sloppy else 0) >= needed
            and _taken(members, acked & on_disk, missed | diskless if sloppy else 0) >= disks
        ):
            continue
        replaced = members if sloppy else 0
        if (
            _taken(members, hopeful, replaced) < needed
            or _taken(members, hopeful & (on_disk | ~diskless), replaced) < disks
        ):
            return NEVER
        verdict = NOT_YET
    return verdict


def _taken(members: int, having: int, missed: int) -> int:
    """Return for how many of ``members`` a write counts that the nodes ``having`` hold."""
    absent = (members & missed & ~having).bit_count()
    return (members & having).bit_count() + min(absent, (having & ~members).bit_count())


def shortage_text(able: int, diskless: int, w: int, disk_needed: int) -> str:
    """Return the error text for a put that too few nodes can take; empty if enough can.

    ``able`` are the nodes that can count and are believed alive.
    """
    if able.bit_count() < w:
        return (
            f"w={w} nodes must take this write, but only {able.bit_count()} that may count "
            "are believed alive; nothing was written"
        )
    if (able & ~diskless).bit_count() < disk_needed:
        return (
            f"{disk_needed} of w={w} copies must reach a disk, but only "
            f"{(able & ~diskless).bit_count()} of the {able.bit_count()} nodes alive keep data "
            "on one; nothing was written"
        )
    return ""
