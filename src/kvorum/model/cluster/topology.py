"""The topology: a versioned document that names all members and the holders of all partitions.

It alone decides who owns what, and so who counts for ``r`` and ``w``; failure detection never does.
Two members can only disagree about owners if one of them has an older document. The ring is cut
into a power of two of equal partitions once and for all (Dynamo paper, section 6.2, strategy
3), and each has an entry of its own with its owners and the topology epoch of its last change.

A partition moves to other owners in three phases, each a change of its entry:

- *settled*: only ``owners``;
- *fill*: the ``next_owners`` take writes too, and copy what the owners have;
- *turn*: the next owners are the ``owners`` now, and the ``last_owners`` still take writes.

Whoever falls out of all lists goes on as a *keeper*, until every owner has what it holds.

The document is a JSON file that a person can read and compare line by line. Everything in it
is checked when it is read, so that nothing else in the program has to. Format 1 is that of a
cluster as it was founded; format 2, which the cluster writes itself, can say all of the above.

A cluster may have several *regions*, each with ``n`` copies of everything. Then the document has
format 3, and an entry for each partition in each region: first those of the region whose name comes
first. A region moves its partitions by itself (``regions.py``).

Not here: the fast lookups (ring.py), who should own what (placement/), and which document may
follow which (``features/rebalancing/transitions.py``).
"""

import re
from collections import deque
from collections.abc import Sequence
from functools import lru_cache
from itertools import compress
from operator import is_not
from typing import Final, Literal

import msgspec

from kvorum.errors import SettingsInvalid
from kvorum.model.cluster.host_checks import is_group
from kvorum.model.key_hashing import HASH_KEY_BYTES, MAX_PARTITIONS
from kvorum.model.quorum import Durability

FOUNDING_FORMAT: Final = 1
TOPOLOGY_FORMAT: Final = 2  # what a cluster of one region writes
REGIONS_FORMAT: Final = 3  # what one of several regions writes; the newest one
CLUSTER_ID_BYTES: Final = 8
ENTROPY_BYTES: Final = CLUSTER_ID_BYTES + HASH_KEY_BYTES
HASH_BYTES: Final = 16
MAX_MEMBER_ID: Final = 65_535
MAX_WEIGHT: Final = 1000
DEFAULT_N: Final = 3
DEFAULT_PARTITIONS: Final = 1024
VOLATILE: Final = "~"

MEMBER_NAME: Final = re.compile(r"[a-z0-9][a-z0-9_.-]{0,62}")
ZONE_NAME: Final = re.compile(r"[A-Za-z0-9_.:/-]{0,128}")
HOST_NAME: Final = re.compile(r"[A-Za-z0-9_.:%-]{1,255}")


class TopologyInvalid(SettingsInvalid):
    """A topology, or a member given for one, that cannot be used; the text names the cause."""


class Member(msgspec.Struct, frozen=True, omit_defaults=True):
    """One member of the cluster. Its id is never used again; the name is for people."""

    id: int
    name: str
    host: str
    port: int
    zone: str = ""
    weight: int = 1  # share of the data, relative to the other members
    # Id of its data directory, hexadecimal, after ``VOLATILE`` if that is not on a disk; empty: not
    # known yet.
    disk: str = ""
    state: Literal["", "leaving", "lost"] = ""  # leaving: gives its data away; lost: it is gone
    region: str = ""  # empty: that of the first members; people call it "home"

    @property
    def address(self) -> str:
        """Return ``host:port``, an IPv6 host in brackets."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class PartitionEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """The holders of one partition, by member ids."""

    owners: tuple[int, ...]  # they answer reads, and coordinate
    next_owners: tuple[int, ...] = ()  # in the fill phase: who will own it
    epoch: int = 1  # the topology epoch that last changed this entry
    last_owners: tuple[int, ...] = ()  # in the turn phase: who owned it until then
    # Who may keep hints for those above, in this order; None: it follows from the neighbours.
    fallbacks: tuple[int, ...] | None = None
    keepers: tuple[int, ...] = ()  # former holders that may have what an owner lacks
    # A dead owner for which nobody has waited: it alone may have an acknowledged write. 0: none.
    passed: int = 0

    @property
    def others(self) -> tuple[int, ...]:
        """The second set of members that takes every write while the partition moves."""
        return self.next_owners or self.last_owners


class EpochNote(msgspec.Struct, frozen=True, omit_defaults=True):
    """The time, planner and reason of an epoch, for people (``topology_history.py``)."""

    epoch: int
    at: int  # wall clock of who proposed it, in microseconds
    by: str  # its name
    why: str
    last_epoch: int = 0  # of several that only carry out the first; 0: there is one
    until: int = 0  # when that one was proposed


class HomeChange(msgspec.Struct, frozen=True, omit_defaults=True):
    """The last step of a planned change of home (``features/rebalancing/primary_region_change.py``)."""

    epoch: int  # the topology epoch of this step
    next: str | None = None  # the region that becomes home; None: the change is done, or taken back
    joint: bool = False  # the logs of atomic tables need a majority there, too


class Topology(msgspec.Struct, frozen=True):
    """The whole document. A valid one only comes from ``decode_topology`` or ``make_topology``."""

    cluster_id: bytes
    hash_key: bytes  # keys the hash of every partition key, see model/key_hashing.py
    epoch: int
    planner: int  # the member that made this epoch
    n: int
    members: tuple[Member, ...]
    partitions: tuple[PartitionEntry, ...]  # those of each region, one region after the other
    default_r: int
    default_w: int
    default_durability: Durability
    format: int = FOUNDING_FORMAT
    previous: bytes = b""  # ``topology_hash`` of the epoch before; empty in the first one
    voters: tuple[int, ...] = ()  # members that decide the next epoch; empty: ``choose_voters``
    next_member: int = 0  # the id for the next new member; 0: above all present ones
    history: tuple[EpochNote, ...] = ()  # of the latest epochs, oldest first
    removals: tuple[
        str, ...
    ] = ()  # regions given up on the way here, oldest first (lost_regions.py)
    home_change: HomeChange | None = None  # None: there was none

    def named(self, name: str) -> Member | None:
        return next((member for member in self.members if member.name == name), None)

    @property
    def staying(self) -> list[Member]:
        """The members that neither leave nor are lost."""
        return [member for member in self.members if not member.state]

    @property
    def regions(self) -> tuple[str, ...]:
        """The names of the regions, in the order of their entries."""
        return regions_of(self.members)

    @property
    def ring_size(self) -> int:
        """The number of partitions, each of which has an entry in every region."""
        return len(self.partitions) // len(self.regions)


def regions_of(members: Sequence[Member]) -> tuple[str, ...]:
    """Return the regions in order of name. One of which all members go is none any more."""
    found = {member.region: None for member in members if not member.state}
    return tuple(sorted(found or {member.region: None for member in members}))


class Word(msgspec.Struct, array_like=True, gc=False):
    """The report of one member on how far it is while partitions move. All of it is on its disk.

    It stays true for the epoch that it names. So a planner that dies leaves nothing behind, and any
    other member can go on from the topology alone.
    """

    epoch: int  # of the topology that it has put in force
    # Partitions that it has exchanged with all owners in the present epochs of their entries: as a
    # next owner it lacks nothing now, as a keeper it has given all it had.
    ready: list[int] = []
    # The same but for one owner: partition, and the owner that does not answer.
    nearly: list[tuple[int, int]] = []
    disk: str = ""  # as in ``Member``


class _Document(msgspec.Struct, forbid_unknown_fields=True):
    """The topology as it stands in the file."""

    format: int
    cluster_id: str
    hash_key: str
    epoch: int
    planner: int
    n: int
    default_r: int
    default_w: int
    default_durability: str
    members: tuple[Member, ...]
    partitions: tuple[PartitionEntry, ...]
    previous: str = ""
    voters: tuple[int, ...] = ()
    next_member: int = 0
    history: tuple[EpochNote, ...] = ()
    removals: tuple[str, ...] = ()
    home_change: HomeChange | None = None


# What was encoded last, whole documents and parts: most stays as it is from epoch to epoch.
_ENCODED: Final[deque[tuple[Topology, bytes]]] = deque(maxlen=4)
_PARTS: Final[dict[int, tuple[tuple[PartitionEntry, ...], bytes]]] = {}  # by the first partition
_PART_ENTRIES: Final = 128


class _FormatOnly(msgspec.Struct):
    format: int


# Made here, since two threads that make decoders of one class at once can end the process.
_decode_format: Final = msgspec.json.Decoder(_FormatOnly).decode
_decode_document: Final = msgspec.json.Decoder(_Document).decode


def make_topology(
    members: tuple[Member, ...],
    n: int,
    partitions: int,
    entropy: bytes,
    default_r: int = 2,
    default_w: int = 2,
    default_durability: Durability = Durability.ONE,
) -> Topology:
    """Make the first epoch of a new cluster. ``entropy`` is 24 random bytes.

    ``default_r`` and ``default_w`` are counted down to ``n``. There may be fewer than ``n``
    members: each holds a copy of everything then, and more copies are made when others join.
    """
    # Here, as clients need none of it.
    from kvorum.model.placement.rebalance import first_placement

    assert len(entropy) == ENTROPY_BYTES
    if n < 1:
        raise TopologyInvalid(f"n={n}: at least one copy of everything must be kept")
    _check_members(members)
    _check_partition_count(partitions)
    topology = Topology(
        cluster_id=entropy[:CLUSTER_ID_BYTES],
        hash_key=entropy[CLUSTER_ID_BYTES:],
        epoch=1,
        planner=min(member.id for member in members),
        n=n,
        members=members,
        partitions=tuple(
            PartitionEntry(placed.owners, fallbacks=placed.fallbacks)
            for region in regions_of(members)
            for placed in first_placement(
                [member for member in members if member.region == region], n, partitions
            )
        ),
        default_r=min(default_r, n),
        default_w=min(default_w, n),
        default_durability=default_durability,
        format=needed_format(members),
    )
    check_topology(topology)
    return topology


def needed_format(members: Sequence[Member], removals: tuple[str, ...] = ()) -> int:
    """Return the oldest format that can say what a cluster of these members decides."""
    is_plain = not removals and not any(member.region for member in members)
    return TOPOLOGY_FORMAT if is_plain else REGIONS_FORMAT


def encode_topology(topology: Topology) -> bytes:
    """Return the document as JSON with one line for each member and each partition."""
    for known, document in _ENCODED:
        if known is topology:
            return document
    document = _encode(topology)
    _ENCODED.append((topology, document))
    return document


def _encode(topology: Topology) -> bytes:
    import json  # Here, as clients only read topologies.

    head: dict[str, object] = {
        "format": topology.format,
        "cluster_id": topology.cluster_id.hex(),
        "hash_key": topology.hash_key.hex(),
        "epoch": topology.epoch,
        "planner": topology.planner,
        "n": topology.n,
        "default_r": topology.default_r,
        "default_w": topology.default_w,
        "default_durability": topology.default_durability.name.lower(),
    }
    if topology.format > FOUNDING_FORMAT:
        head["previous"] = topology.previous.hex()
        head["voters"] = topology.voters
        head["next_member"] = topology.next_member
    if topology.removals:
        head["removals"] = topology.removals
    lines = [f"  {json.dumps(name)}: {json.dumps(value)}" for name, value in head.items()]
    if topology.home_change is not None:
        step = msgspec.json.encode(topology.home_change).decode()
        lines.append(f'  "home_change": {step}')
    if topology.history:
        lines.append(_listed("history", topology.history))
    lines.append(_listed("members", topology.members))
    # In a large cluster the partitions take a megabyte, so they are not copied on the way.
    parts = [("{\n" + ",\n".join(lines) + ',\n  "partitions": [\n    ').encode()]
    for first in range(0, len(topology.partitions), _PART_ENTRIES):
        parts += (_encode_part(topology, first), b",\n    ")
    parts[-1] = b"\n  ]\n}\n"
    return b"".join(parts)


def _encode_part(topology: Topology, first: int) -> bytes:
    """Return the lines of some partitions, which are encoded anew only if any has changed."""
    entries = topology.partitions[first : first + _PART_ENTRIES]
    known = _PARTS.get(first)
    if known is None or known[0] != entries:
        # There is no text in them in which the separator could stand.
        lines = msgspec.json.encode(entries)[1:-1].replace(b"},{", b"},\n    {")
        known = _PARTS[first] = (entries, lines)
    return known[1]


def topology_hash(topology: Topology) -> bytes:
    """Return a hash that tells this document from any other of its epoch."""
    from xxhash import xxh3_128_digest  # Here, as clients need none of it.

    return xxh3_128_digest(encode_topology(topology))


def founding_view(topology: Topology) -> Topology:
    """Return what format 1 can say of a topology, for programs that know no later one.

    It has the members and the counting owners. Members that are about to go are in it, too.
    """
    if topology.format == FOUNDING_FORMAT:
        return topology
    n = min(topology.n, len(topology.members))
    return msgspec.structs.replace(
        topology,
        n=n,
        members=tuple(
            msgspec.structs.replace(member, disk="", state="") for member in topology.members
        ),
        partitions=tuple(
            PartitionEntry(entry.owners, entry.next_owners, entry.epoch)
            for entry in topology.partitions
        ),
        default_r=min(topology.default_r, n),
        default_w=min(topology.default_w, n),
        format=FOUNDING_FORMAT,
        previous=b"",
        voters=(),
        next_member=0,
        history=(),
        home_change=None,
    )


def _listed(name: str, rows: tuple[msgspec.Struct, ...]) -> str:
    inner = ",\n    ".join([msgspec.json.encode(row).decode() for row in rows])
    return f'  "{name}": [\n    {inner}\n  ]'


def changed_entries(before: Sequence[PartitionEntry], after: Sequence[PartitionEntry]) -> list[int]:
    """Return the partitions whose entries differ."""
    # Nearly all are the same objects in both, and that is seen without a look into them.
    others = list(compress(range(len(after)), map(is_not, before, after)))
    return [number for number in others if before[number] != after[number]]


@lru_cache(maxsize=2)  # The nodes and clients of one process mostly have the same one.
def decode_topology(document: bytes) -> Topology:
    """Return the topology a file holds, or raise ``TopologyInvalid``, which names the cause."""
    try:
        found = _decode_format(document).format
        if found > REGIONS_FORMAT:
            raise TopologyInvalid(
                f"format {found} is newer than format {REGIONS_FORMAT}, the newest this version "
                "of kvorum reads"
            )
        if found < 1:
            raise TopologyInvalid(f"format {found} does not exist")
        read = _decode_document(document)
    except msgspec.ValidationError as error:
        raise TopologyInvalid(f"not a topology: {error}") from None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise TopologyInvalid(f"not JSON: {error}") from None
    topology = Topology(
        cluster_id=_from_hex("cluster_id", read.cluster_id, CLUSTER_ID_BYTES),
        hash_key=_from_hex("hash_key", read.hash_key, HASH_KEY_BYTES),
        epoch=read.epoch,
        planner=read.planner,
        n=read.n,
        members=read.members,
        partitions=read.partitions,
        default_r=read.default_r,
        default_w=read.default_w,
        default_durability=durability_from_text(read.default_durability),
        format=read.format,
        previous=_from_hex("previous", read.previous, HASH_BYTES) if read.previous else b"",
        voters=read.voters,
        next_member=read.next_member,
        history=read.history,
        removals=read.removals,
        home_change=read.home_change,
    )
    check_topology(topology)
    return topology


def _from_hex(field: str, text: str, size: int) -> bytes:
    if re.fullmatch(f"[0-9a-f]{{{2 * size}}}", text) is None:
        raise TopologyInvalid(f"{field}: must be {2 * size} lowercase hexadecimal digits")
    return bytes.fromhex(text)


def durability_from_text(text: str) -> Durability:
    for durability in Durability:
        if durability.name.lower() == text:
            return durability
    raise TopologyInvalid(f"durability {text!r}: must be none, one, quorum or all")


def check_topology(topology: Topology, checked: Topology | None = None) -> None:
    """Raise ``TopologyInvalid`` unless every rule of the document holds.

    ``checked`` is an older topology of the cluster for which that is known. The members and entries
    that both share are not looked at again.
    """
    if topology.epoch < 1:
        raise TopologyInvalid(f"epoch {topology.epoch}: must be at least 1")
    if topology.n < 1:
        raise TopologyInvalid(f"n={topology.n}: at least one copy of everything must be kept")
    _check_members(topology.members, checked.members if checked is not None else ())
    known = {member.id: None for member in topology.members}
    if topology.format == FOUNDING_FORMAT and topology.n > len(known):
        raise TopologyInvalid(
            f"n={topology.n} copies need at least {topology.n} members in format 1, but there are "
            f"{len(known)}"
        )
    for voter in topology.voters:
        if voter not in known:
            raise TopologyInvalid(f"unknown voter {voter}")
    if not 0 <= topology.planner <= MAX_MEMBER_ID:
        raise TopologyInvalid(f"planner {topology.planner}: not a member id")
    for letter, wanted in (("r", topology.default_r), ("w", topology.default_w)):
        if not 1 <= wanted <= topology.n:
            raise TopologyInvalid(
                f"default_{letter}={wanted}: must lie between 1 and n={topology.n}"
            )
    regions = topology.regions
    ring_size = len(topology.partitions) // len(regions)
    _check_regions(topology, regions)
    _check_partition_count(ring_size)
    there = [  # members that may own anything, by region
        {member.id: None for member in topology.members if member.region == region}
        for region in regions
    ]
    sound: dict[object, None] = {}  # Many partitions have the same holders.
    shared: Sequence[PartitionEntry] = ()
    if (
        checked is not None
        and checked.format == topology.format
        and checked.regions == regions
        and all(member.id in known for member in checked.members)
    ):
        shared = checked.partitions
    numbers = range(len(topology.partitions))
    for partition in changed_entries(shared, topology.partitions) if shared else numbers:
        entry = topology.partitions[partition]
        region, number = divmod(partition, ring_size)
        holders = (
            region,
            entry.owners,
            entry.next_owners,
            entry.last_owners,
            entry.fallbacks,
            entry.keepers,
            entry.passed,
        )
        if holders not in sound:
            _check_holders(number, entry, topology, there[region], known)
            sound[holders] = None
        if not 1 <= entry.epoch <= topology.epoch:
            raise TopologyInvalid(
                f"partition {number}: epoch {entry.epoch} does not lie between 1 and the "
                f"topology's {topology.epoch}"
            )


def _check_regions(topology: Topology, regions: tuple[str, ...]) -> None:
    if topology.format < REGIONS_FORMAT == needed_format(topology.members, topology.removals):
        raise TopologyInvalid(f"members with a region need format {REGIONS_FORMAT}")
    for region in topology.removals:
        if region and MEMBER_NAME.fullmatch(region) is None:
            raise TopologyInvalid(f"removals: {region!r} is not the name of a region")
    if len(topology.partitions) % len(regions):
        raise TopologyInvalid("some partitions have no entry in some regions")


def _check_partition_count(partitions: int) -> None:
    if not 1 <= partitions <= MAX_PARTITIONS or partitions & (partitions - 1):
        raise TopologyInvalid(
            f"{partitions} partitions: must be a power of two from 1 to {MAX_PARTITIONS}"
        )


def _check_holders(
    partition: int,
    entry: PartitionEntry,
    topology: Topology,
    there: dict[int, None],
    known: dict[int, None],
) -> None:
    """Check one entry. ``there`` are the members of its region, ``known`` those of all."""
    where = f"partition {partition}"
    if not entry.owners:
        raise TopologyInvalid(f"{where}: has no owner")
    if entry.next_owners and entry.last_owners:
        raise TopologyInvalid(f"{where}: has next and last owners at once")
    taken = dict.fromkeys(entry.owners + entry.others)
    for owners in (entry.owners, entry.others):
        if len(owners) > topology.n:
            raise TopologyInvalid(f"{where}: {len(owners)} owners, but n={topology.n}")
        _check_listed(where, "owner", owners, there)
    if topology.format > FOUNDING_FORMAT:
        if entry.fallbacks is None:
            raise TopologyInvalid(f"{where}: lists no fallbacks")
        _check_listed(where, "fallback", entry.fallbacks, there)
        _check_listed(where, "keeper", entry.keepers, known)
        for member in entry.fallbacks + entry.keepers:
            if member in taken or (member in entry.fallbacks and member in entry.keepers):
                raise TopologyInvalid(f"{where}: member {member} is in two lists")
        if entry.passed and entry.passed not in entry.last_owners + entry.keepers:
            raise TopologyInvalid(f"{where}: member {entry.passed} is passed over, and in no list")
    elif entry.last_owners or entry.fallbacks is not None or entry.keepers or entry.passed:
        raise TopologyInvalid(f"{where}: last owners, fallbacks and keepers need format 2")


def _check_listed(where: str, what: str, listed: tuple[int, ...], known: dict[int, None]) -> None:
    if len(listed) > 1 and len(dict.fromkeys(listed)) != len(listed):
        article = "an" if what == "owner" else "a"
        raise TopologyInvalid(f"{where}: names {article} {what} twice: {list(listed)}")
    for member in listed:
        if member not in known:
            raise TopologyInvalid(f"{where}: unknown {what} {member}")


def _check_members(members: tuple[Member, ...], checked: tuple[Member, ...] = ()) -> None:
    if not members:
        raise TopologyInvalid("there are no members")
    ids: dict[int, str] = {}
    names: dict[str, None] = {}
    addresses: dict[tuple[str, int], str] = {}
    sound = {member.id: member for member in checked}
    for member in members:
        place = member.host, member.port
        if sound.get(member.id) is not member:
            check_member(member)
        if member.id in ids:
            raise TopologyInvalid(
                f"members {ids[member.id]} and {member.name} share id {member.id}"
            )
        if member.name in names:
            raise TopologyInvalid(f"two members are named {member.name}")
        if place in addresses:
            raise TopologyInvalid(
                f"members {addresses[place]} and {member.name} share the address {member.address}"
            )
        ids[member.id] = member.name
        names[member.name] = None
        addresses[place] = member.name


def check_member(member: Member) -> None:
    if not 1 <= member.id <= MAX_MEMBER_ID:
        raise TopologyInvalid(f"member id {member.id}: must lie between 1 and {MAX_MEMBER_ID}")
    if MEMBER_NAME.fullmatch(member.name) is None:
        raise TopologyInvalid(
            f"member name {member.name!r}: must be 1 to 63 of a-z 0-9 _ . - and begin with a "
            "letter or digit"
        )
    where = f"member {member.name}"
    if HOST_NAME.fullmatch(member.host) is None:
        raise TopologyInvalid(f"{where}: {member.host!r} is not a host name or address")
    if is_group(member.host):
        raise TopologyInvalid(f"{where}: {member.host} is the address of many machines")
    if not 1 <= member.port <= 65_535:
        raise TopologyInvalid(f"{where}: port {member.port} must lie between 1 and 65535")
    if ZONE_NAME.fullmatch(member.zone) is None:
        raise TopologyInvalid(
            f"{where}: zone {member.zone!r} must be at most 128 of A-Z a-z 0-9 _ . : / -"
        )
    if member.region and MEMBER_NAME.fullmatch(member.region) is None:
        raise TopologyInvalid(
            f"{where}: region {member.region!r} must be 1 to 63 of a-z 0-9 _ . - and begin with a "
            "letter or digit"
        )
    if not 1 <= member.weight <= MAX_WEIGHT:
        raise TopologyInvalid(
            f"{where}: weight {member.weight} must lie between 1 and {MAX_WEIGHT}"
        )
