"""Quorum arithmetic: decides whether a request has reached its quorum, still can, or never will.

The nodes of a request are numbered by their position in the preference list. Each fact about them
is a bit mask over these positions: which nodes have acknowledged the write, have it on disk, may
still respond, or cannot store it on disk. This way no node is counted twice, and every decision
takes only a few machine instructions. (Dynamo paper, sections 4.5 and 4.6.)
"""

from enum import IntEnum
from typing import Final, Literal

from kvorum.errors import QuorumNotMet
from kvorum.model.binary import count_bits


class Durability(IntEnum):
    """How many of a put's ``w`` acknowledgments must confirm that the write is on disk.

    The numeric values are part of the wire protocol.
    """

    NONE = 0
    ONE = 1
    QUORUM = 2
    ALL = 3


DurabilityName = Literal["none", "one", "quorum", "all"]


class Resolution(IntEnum):
    """How a table resolves concurrent writes.

    The numeric values are part of the wire protocol.
    """

    SIBLINGS = 0  # All concurrent values are kept.
    LWW = 1  # The last write wins.
    ATOMIC = 2  # Writes to a key are serialized, so they are never concurrent.
    SET = 3  # A set that keeps all added elements (``model/records/crdt_set_map.py``).
    MAP = 4  # A map in which reads return the latest value of each field.
    COUNTER = 5  # A counter that sums up all increments (``model/records/crdt_counter.py``).


ResolutionName = Literal["siblings", "lww", "set", "map", "counter", "atomic"]
# A bit mask of the conflict resolution modes that this release supports.
# Compatibility with clients of 0.9.0: they also set bit 6, so the next mode must have the value 7.
KNOWN_RESOLUTIONS: Final = sum(1 << resolution for resolution in Resolution)
# A bit mask of the conflict resolution modes that every release supports.
FIRST_RESOLUTIONS: Final = 0b11


NOT_YET: Final = 0
ENOUGH: Final = 1
NEVER: Final = 2


def disk_acks_needed(durability: int, w: int) -> int:
    """Return how many of the ``w`` acknowledgments must confirm that the write is on disk."""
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
    """Return ``ENOUGH``, ``NOT_YET`` or ``NEVER`` for the quorum of a put.

    ``pending`` is the bit mask of the nodes that have not failed, and to which the write has been
    sent or can still be sent. ``diskless`` is the bit mask of the nodes that will never confirm
    that the write is on disk.
    """
    if count_bits(acked) >= w and count_bits(acked & on_disk) >= disk_needed:
        return ENOUGH
    possible = acked | pending
    if count_bits(possible) < w:
        return NEVER
    if count_bits(possible & (on_disk | ~diskless)) < disk_needed:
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
    """Like ``put_verdict``, but for a partition that is moving between two sets of owners.

    The put needs a quorum in each of ``sets``, and ``w`` is capped at the size of each set. If the
    table is ``sloppy``, a node outside a set that has the write can stand in for an unresponsive
    member (``missed``). Likewise, a node that has the write on disk can stand in for a diskless
    member.
    """
    verdict = ENOUGH
    possible = acked | pending
    for members in sets:
        needed = min(w, members.bit_count())
        disks = min(disk_needed, needed)
        if (
            _count_acks(members, acked, missed if sloppy else 0) >= needed
            and _count_acks(members, acked & on_disk, missed | diskless if sloppy else 0) >= disks
        ):
            continue
        replaced = members if sloppy else 0
        if (
            _count_acks(members, possible, replaced) < needed
            or _count_acks(members, possible & (on_disk | ~diskless), replaced) < disks
        ):
            return NEVER
        verdict = NOT_YET
    return verdict


def _count_acks(members: int, having: int, missed: int) -> int:
    """Count the acknowledgments toward the quorum of ``members``. All arguments are bit masks.

    ``having`` are the nodes that have the write, and ``missed`` are the members that did not
    respond. Each member in ``having`` counts. In addition, each other node in ``having`` can stand
    in for one member in ``missed``.
    """
    absent = (members & missed & ~having).bit_count()
    return (members & having).bit_count() + min(absent, (having & ~members).bit_count())


def count_machines(nodes: int, shared: tuple[int, ...]) -> int:
    """Return the number of machines on which the nodes of a bit mask run.

    ``shared`` has a bit mask for each machine with several nodes.
    """
    machines = 0
    for machine in shared:
        if nodes & machine:
            machines += 1
            nodes &= ~machine
    return machines + count_bits(nodes)


def machine_verdict(
    shared: tuple[int, ...],
    acked: int,
    on_disk: int,
    pending: int,
    diskless: int,
    w: int,
    disk_needed: int,
) -> int:
    """Like ``put_verdict``, but count the nodes of each machine in ``shared`` only once."""
    if (
        count_machines(acked, shared) >= w
        and count_machines(acked & on_disk, shared) >= disk_needed
    ):
        return ENOUGH
    possible = acked | pending
    if (
        count_machines(possible, shared) < w
        or count_machines(possible & (on_disk | ~diskless), shared) < disk_needed
    ):
        return NEVER
    return NOT_YET


def shortage_error(available: int, diskless: int, w: int, disk_needed: int) -> QuorumNotMet | None:
    """Return an error if too few nodes are available for a put, and otherwise None.

    ``available`` is the bit mask of the nodes that can count toward the quorum and are believed to
    be alive.
    """
    if available.bit_count() < w:
        return QuorumNotMet(
            f"this write needs w={w} nodes, but only {available.bit_count()} eligible nodes "
            "are believed alive; nothing was written"
        )
    if (available & ~diskless).bit_count() < disk_needed:
        disks = "the disk of 1 node" if disk_needed == 1 else f"the disks of {disk_needed} nodes"
        return QuorumNotMet(
            f"this write must reach {disks} (w={w}), but only "
            f"{(available & ~diskless).bit_count()} of the available nodes store data on disk; "
            "nothing was written"
        )
    return None
