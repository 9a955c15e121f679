"""The topology: a versioned document that lists all members and the nodes of all partitions.

The topology alone determines the owners of a partition, and thus which nodes count toward ``r`` and
``w``. Failure detection never changes ownership, so two members can disagree about owners only if
one of them has an older topology. The ring is divided into a fixed number of equal partitions,
which is a power of two (Dynamo paper, section 6.2, strategy 3). Each partition has an *assignment*
(``PartitionEntry``), which lists its owners and the epoch of its last change.

A partition moves to new owners through three phases. Each step changes its assignment:

- *settled*: the partition only has ``owners``;
- *transfer*: the ``next_owners`` also receive writes, and copy the existing data from the owners;
- *cutover*: the next owners have become the ``owners``, and the ``last_owners`` still receive
  writes.

A node that drops out of all these lists becomes a *draining node* (``keepers``), until every owner
has all of its data.

The document is a JSON file that is meant to be readable and to produce useful diffs. It is fully
validated when it is decoded, so other code can rely on it. There are three formats:

- Format 1 describes only the initial state of a cluster.
- Format 2, which the cluster writes itself, can express everything described above.
- Format 3 adds *regions*, each of which has ``n`` replicas of every partition. The document has
  one assignment per partition and region, ordered by region name. Each region moves its
  partitions independently (``regions.py``).

See ``ring.py`` for fast lookups, ``placement/`` for how owners are chosen, and
``features/rebalancing/transitions.py`` for the valid transitions between topologies.
"""

import re
from collections import deque
from collections.abc import Sequence
from functools import lru_cache
from itertools import compress
from operator import is_not
from typing import Final

import msgspec

from kvorum.errors import SettingsInvalid
from kvorum.model.cluster.host_checks import is_multicast
from kvorum.model.cluster.member import Member as Member
from kvorum.model.key_hashing import HASH_KEY_BYTES, MAX_PARTITIONS
from kvorum.model.quorum import Durability

FOUNDING_FORMAT: Final = 1
TOPOLOGY_FORMAT: Final = 2  # The format that a cluster writes if it has only the default region.
# The format that a cluster writes if it has named or lost regions. This is the newest format.
REGIONS_FORMAT: Final = 3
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
    """A topology or a member definition is invalid. The message gives the reason."""


class PartitionEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """The assignment of one partition in one region. Nodes are identified by member id."""

    owners: tuple[int, ...]  # The nodes that serve reads and coordinate requests.
    # The nodes that the partition is moving to, while its data is being transferred to them.
    next_owners: tuple[int, ...] = ()
    epoch: int = 1  # The epoch in which this assignment last changed.
    # The previous owners, which keep receiving writes until the switch to the new owners is
    # complete.
    last_owners: tuple[int, ...] = ()
    # The nodes that may store hints for unavailable owners, in order of preference. None in
    # topology format 1, which derives them from the following partitions on the ring.
    fallbacks: tuple[int, ...] | None = None
    # The draining nodes: former replicas that may still have records which an owner lacks. They are
    # in the order in which they began to drain.
    keepers: tuple[int, ...] = ()
    # The last of the ``skipped_nodes``, or 0 if there are none.
    passed: int = 0

    @property
    def others(self) -> tuple[int, ...]:
        """The next or previous owners, which also receive every write while the partition moves."""
        return self.next_owners or self.last_owners


def skipped_nodes(entry: PartitionEntry) -> tuple[int, ...]:
    """Return the nodes without whose data a partition has moved, oldest first.

    Each of them may have the only replica of an acknowledged write. They are the last dead owner
    that a move has skipped (``passed``), and all nodes that were still draining at that time, which
    include the owners that earlier moves have skipped.
    """
    if entry.passed in entry.keepers:
        return entry.keepers[: entry.keepers.index(entry.passed) + 1]
    return (*entry.keepers, entry.passed) if entry.passed else ()


def with_remaining_skips(before: PartitionEntry, after: PartitionEntry) -> PartitionEntry:
    """Return ``after``, with ``passed`` moved to an earlier skipped node if its own has gone."""
    if not after.passed or after.passed in after.last_owners + after.keepers:
        return after
    remaining = [node for node in skipped_nodes(before) if node in after.keepers]
    return msgspec.structs.replace(after, passed=remaining[-1] if remaining else 0)


class EpochNote(msgspec.Struct, frozen=True, omit_defaults=True):
    """An entry of the topology history: when, by whom and why the topology was changed.

    See ``topology_history.py``.
    """

    epoch: int
    at: int  # The proposer's wall clock time, in microseconds.
    by: str  # The name of the member that proposed the change.
    why: str
    # Carrying out a change can take several epochs. This field has the last of those epochs, or 0
    # if the change took only one.
    last_epoch: int = 0
    until: int = 0  # The time at which ``last_epoch`` was proposed.


class HomeChange(msgspec.Struct, frozen=True, omit_defaults=True):
    """The latest step of a planned change of the primary region.

    See ``features/rebalancing/primary_region_change.py``.
    """

    epoch: int  # The epoch in which this step was taken.
    # The future primary region, or None if the change has finished or was canceled.
    next: str | None = None
    # Whether the Raft groups of atomic tables are in joint consensus, in which they need a majority
    # in both the current and the future primary region.
    joint: bool = False


class Topology(msgspec.Struct, frozen=True):
    """The complete topology of a cluster.

    ``decode_topology`` and ``make_topology`` return validated instances.
    """

    cluster_id: bytes
    # The secret key with which partition keys are hashed (see ``model/key_hashing.py``).
    hash_key: bytes
    epoch: int
    planner: int  # The id of the member that proposed this version of the topology.
    n: int
    members: tuple[Member, ...]
    partitions: tuple[PartitionEntry, ...]  # The assignments of all partitions, region by region.
    default_r: int
    default_w: int
    default_durability: Durability
    format: int = FOUNDING_FORMAT
    # The ``topology_hash`` of the previous version of the topology. Empty in the first version.
    previous: bytes = b""
    # The members that vote on the next topology change. If this is empty, ``choose_voters`` selects
    # them.
    voters: tuple[int, ...] = ()
    # The id for the next new member. 0 means the id after the highest current one.
    next_member: int = 0
    history: tuple[EpochNote, ...] = ()  # The most recent changes, oldest first.
    # All regions that were ever declared lost, oldest first (see ``lost_regions.py``).
    removals: tuple[str, ...] = ()
    # None if the primary region has never been changed in a planned way.
    home_change: HomeChange | None = None

    def named(self, name: str) -> Member | None:
        return next((member for member in self.members if member.name == name), None)

    @property
    def staying(self) -> list[Member]:
        """The members that are neither leaving nor lost."""
        return [member for member in self.members if not member.state]

    @property
    def regions(self) -> tuple[str, ...]:
        """The names of the regions, in the order of their assignments in ``partitions``."""
        return regions_of(self.members)

    @property
    def ring_size(self) -> int:
        """The number of partitions. Each partition has one assignment in every region."""
        return len(self.partitions) // len(self.regions)


def regions_of(members: Sequence[Member]) -> tuple[str, ...]:
    """Return the regions sorted by name, except those whose members are all leaving or lost."""
    regions = {member.region: None for member in members if not member.state}
    return tuple(sorted(regions or {member.region: None for member in members}))


class Word(msgspec.Struct, array_like=True, gc=False):
    """A member's progress report during rebalancing.

    A report describes only state that is on disk, so it remains true for the epoch that it names.
    The member that plans the moves therefore has no state that would be lost in a crash, and any
    other member needs only the topology to take over the planning.
    """

    epoch: int  # The version (epoch) of the topology that the member has applied.
    # The partitions for which the member has completed anti-entropy with all owners under the
    # current assignment. For a future owner, this means that it has all the data. For a former
    # replica, it means that it has handed over all of its data.
    ready: list[int] = []
    # The partitions for which the member has completed anti-entropy with all owners except one that
    # does not respond, as (partition, unresponsive owner) pairs.
    nearly: list[tuple[int, int]] = []
    disk: str = ""  # The id of the member's data directory, as in ``Member.disk``.
    # The moving partitions that the member owns, but for which it may have lost acknowledged writes
    # and has not caught up since, for example because its disk was replaced.
    incomplete: list[int] = []
    lacks_space: bool = False  # Whether transfers to the member wait for disk space.


class _Document(msgspec.Struct, forbid_unknown_fields=True):
    """The topology as it is laid out in the JSON file."""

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


# A cache of the most recently encoded topologies, each with its JSON document.
_ENCODED: Final[deque[tuple[Topology, bytes]]] = deque(maxlen=4)
# A cache of the JSON for chunks of partition assignments, keyed by the index of each chunk's first
# assignment. Most chunks stay the same from one topology version to the next.
_ENCODED_CHUNKS: Final[dict[int, tuple[tuple[PartitionEntry, ...], bytes]]] = {}
_CHUNK_ENTRIES: Final = 128


class _FormatOnly(msgspec.Struct):
    format: int


# The decoders are created at import time, because the process can crash if two threads create
# decoders for the same class at once.
_decode_format: Final = msgspec.json.Decoder(_FormatOnly).decode
_decode_document: Final = msgspec.json.Decoder(_Document).decode


def make_topology(
    members: tuple[Member, ...],
    n: int,
    partitions: int,
    entropy: bytes,
    default_r: int = 2,
    default_w: int = 2,
    default_durability: Durability = Durability.QUORUM,
) -> Topology:
    """Create the first topology of a new cluster. ``entropy`` is 24 random bytes.

    ``default_r`` and ``default_w`` are capped at ``n``. If there are fewer than ``n`` members, each
    of them owns all partitions, and more replicas are created when other members join.
    """
    # Imported here so that clients do not have to load the placement code.
    from kvorum.model.placement.rebalance import first_placement

    assert len(entropy) == ENTROPY_BYTES
    if n < 1:
        raise TopologyInvalid(f"n={n}: the replication factor must be at least 1")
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
    """Return the oldest format in which a cluster with these members can write its topologies."""
    is_plain = not removals and not any(member.region for member in members)
    return TOPOLOGY_FORMAT if is_plain else REGIONS_FORMAT


def encode_topology(topology: Topology) -> bytes:
    """Return the document as JSON with one line for each member and each partition."""
    for cached, document in _ENCODED:
        if cached is topology:
            return document
    document = _encode(topology)
    _ENCODED.append((topology, document))
    return document


def _encode(topology: Topology) -> bytes:
    import json  # Imported here because clients only decode topologies.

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
        lines.append(_encode_list("history", topology.history))
    lines.append(_encode_list("members", topology.members))
    # In a large cluster, the JSON of the partition assignments is about a megabyte. Collect the
    # parts and join them once, to avoid copying that much data repeatedly.
    parts = [("{\n" + ",\n".join(lines) + ',\n  "partitions": [\n    ').encode()]
    for first in range(0, len(topology.partitions), _CHUNK_ENTRIES):
        parts += (_encode_chunk(topology, first), b",\n    ")
    parts[-1] = b"\n  ]\n}\n"
    return b"".join(parts)


def _encode_chunk(topology: Topology, first: int) -> bytes:
    """Return the JSON lines of one chunk of assignments, from the cache if it is unchanged."""
    entries = topology.partitions[first : first + _CHUNK_ENTRIES]
    cached = _ENCODED_CHUNKS.get(first)
    if cached is None or cached[0] != entries:
        # Put each partition assignment on its own line. A plain text replacement is safe, because
        # assignments contain no strings in which the pattern could occur.
        lines = msgspec.json.encode(entries)[1:-1].replace(b"},{", b"},\n    {")
        cached = _ENCODED_CHUNKS[first] = (entries, lines)
    return cached[1]


def topology_hash(topology: Topology) -> bytes:
    """Return a hash that distinguishes this topology from others with the same version number."""
    from xxhash import xxh3_128_digest  # Imported here because clients do not need xxhash.

    return xxh3_128_digest(encode_topology(topology))


def founding_view(topology: Topology) -> Topology:
    """Convert a topology to format 1, for programs that support no later format.

    The result has the current owners and all members, including those that are leaving or lost.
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


def _encode_list(name: str, rows: tuple[msgspec.Struct, ...]) -> str:
    inner = ",\n    ".join([msgspec.json.encode(row).decode() for row in rows])
    return f'  "{name}": [\n    {inner}\n  ]'


def changed_entries(before: Sequence[PartitionEntry], after: Sequence[PartitionEntry]) -> list[int]:
    """Return the indexes of the assignments that differ between the two sequences."""
    # Nearly all assignments are the same object in ``before`` and ``after``, so compare by identity
    # first.
    candidates = list(compress(range(len(after)), map(is_not, before, after)))
    return [number for number in candidates if before[number] != after[number]]


# Cached because the nodes and clients in one process usually decode the same document.
@lru_cache(maxsize=2)
def decode_topology(document: bytes) -> Topology:
    """Decode and validate a topology document. Raises ``TopologyInvalid`` with the reason."""
    try:
        format_version = _decode_format(document).format
        if format_version > REGIONS_FORMAT:
            raise TopologyInvalid(
                f"format {format_version} is newer than format {REGIONS_FORMAT}, the newest this "
                "version of kvorum reads"
            )
        if format_version < 1:
            raise TopologyInvalid(
                f"format {format_version} does not exist; topology formats are numbered from 1"
            )
        parsed = _decode_document(document)
    except msgspec.ValidationError as error:
        raise TopologyInvalid(f"not a topology: {error}") from None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise TopologyInvalid(f"not JSON: {error}") from None
    topology = Topology(
        cluster_id=_from_hex("cluster_id", parsed.cluster_id, CLUSTER_ID_BYTES),
        hash_key=_from_hex("hash_key", parsed.hash_key, HASH_KEY_BYTES),
        epoch=parsed.epoch,
        planner=parsed.planner,
        n=parsed.n,
        members=parsed.members,
        partitions=parsed.partitions,
        default_r=parsed.default_r,
        default_w=parsed.default_w,
        default_durability=durability_from_text(parsed.default_durability),
        format=parsed.format,
        previous=_from_hex("previous", parsed.previous, HASH_BYTES) if parsed.previous else b"",
        voters=parsed.voters,
        next_member=parsed.next_member,
        history=parsed.history,
        removals=parsed.removals,
        home_change=parsed.home_change,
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
    """Validate a topology, and raise ``TopologyInvalid`` if it breaks a rule.

    ``checked`` is an older topology of the same cluster that is known to be valid. Members and
    assignments that both topologies share are not validated again.
    """
    if topology.epoch < 1:
        raise TopologyInvalid(f"epoch {topology.epoch}: must be at least 1")
    if topology.n < 1:
        raise TopologyInvalid(f"n={topology.n}: the replication factor must be at least 1")
    _check_members(topology.members, checked.members if checked is not None else ())
    member_ids = {member.id: None for member in topology.members}
    if topology.format == FOUNDING_FORMAT and topology.n > len(member_ids):
        raise TopologyInvalid(
            f"n={topology.n} copies need at least {topology.n} members, but the topology has "
            f"only {len(member_ids)}"
        )
    for voter in topology.voters:
        if voter not in member_ids:
            raise TopologyInvalid(
                f"unknown voter {voter}: the list of voters contains an id that no member has"
            )
    if not 0 <= topology.planner <= MAX_MEMBER_ID:
        raise TopologyInvalid(
            f"planner {topology.planner}: not a member id (ids are at most {MAX_MEMBER_ID})"
        )
    for letter, quorum in (("r", topology.default_r), ("w", topology.default_w)):
        if not 1 <= quorum <= topology.n:
            raise TopologyInvalid(
                f"default_{letter}={quorum}: must lie between 1 and n={topology.n}"
            )
    regions = topology.regions
    ring_size = len(topology.partitions) // len(regions)
    _check_regions(topology, regions)
    _check_partition_count(ring_size)
    region_members = [  # For each region, the members that may own its partitions.
        {member.id: None for member in topology.members if member.region == region}
        for region in regions
    ]
    # Many partitions have the same nodes, so each combination is validated only once.
    validated: dict[object, None] = {}
    shared: Sequence[PartitionEntry] = ()
    if (
        checked is not None
        and checked.format == topology.format
        and checked.regions == regions
        and all(member.id in member_ids for member in checked.members)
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
        if holders not in validated:
            _check_holders(number, entry, topology, region_members[region], member_ids)
            validated[holders] = None
        if not 1 <= entry.epoch <= topology.epoch:
            raise TopologyInvalid(
                f"partition {number}: epoch {entry.epoch} does not lie between 1 and the "
                f"topology's own epoch, {topology.epoch}"
            )


def _check_regions(topology: Topology, regions: tuple[str, ...]) -> None:
    if topology.format < REGIONS_FORMAT == needed_format(topology.members, topology.removals):
        raise TopologyInvalid(
            f"members with a region need format {REGIONS_FORMAT} of the topology file"
        )
    for region in topology.removals:
        if region and MEMBER_NAME.fullmatch(region) is None:
            raise TopologyInvalid(f"removals: {region!r} is not the name of a region")
    if len(topology.partitions) % len(regions):
        raise TopologyInvalid(
            "some partitions have no entry in some regions; the topology must list every "
            "partition once for each region"
        )


def _check_partition_count(partitions: int) -> None:
    if not 1 <= partitions <= MAX_PARTITIONS or partitions & (partitions - 1):
        raise TopologyInvalid(
            f"{partitions} partitions: must be a power of two from 1 to {MAX_PARTITIONS}"
        )


def _check_holders(
    partition: int,
    entry: PartitionEntry,
    topology: Topology,
    region_members: dict[int, None],
    member_ids: dict[int, None],
) -> None:
    """Validate the nodes of one partition assignment.

    All of them must be in ``region_members``, except former replicas that are handing over their
    data.
    """
    where = f"partition {partition}"
    if not entry.owners:
        raise TopologyInvalid(f"{where}: has no owner")
    if entry.next_owners and entry.last_owners:
        raise TopologyInvalid(
            f"{where}: has next and last owners at once (next_owners and last_owners), but these "
            "lists belong to different stages of moving a partition"
        )
    write_replicas = dict.fromkeys(entry.owners + entry.others)
    for owners in (entry.owners, entry.others):
        if len(owners) > topology.n:
            raise TopologyInvalid(f"{where}: {len(owners)} owners, but n={topology.n}")
        _check_member_list(where, "owner", owners, region_members)
    if topology.format > FOUNDING_FORMAT:
        if entry.fallbacks is None:
            raise TopologyInvalid(
                f"{where}: lists no fallbacks (the nodes that accept writes for unavailable owners)"
            )
        _check_member_list(where, "fallback", entry.fallbacks, region_members)
        _check_member_list(where, "keeper", entry.keepers, member_ids)
        for member in entry.fallbacks + entry.keepers:
            if member in write_replicas or (member in entry.fallbacks and member in entry.keepers):
                raise TopologyInvalid(
                    f"{where}: member {member} is in two lists, but a node can have only one "
                    "role for a partition"
                )
        if entry.passed and entry.passed not in entry.last_owners + entry.keepers:
            raise TopologyInvalid(
                f"{where}: the skipped owner {entry.passed} is in neither last_owners nor "
                "keepers. An owner that was down while the partition moved (the field 'passed') "
                "must be in one of these lists"
            )
    elif entry.last_owners or entry.fallbacks is not None or entry.keepers or entry.passed:
        raise TopologyInvalid(
            f"{where}: the fields 'last_owners', 'fallbacks', 'keepers' and 'passed' need "
            "format 2 of the topology file"
        )


def _check_member_list(
    where: str, role: str, members: tuple[int, ...], allowed: dict[int, None]
) -> None:
    if len(members) > 1 and len(dict.fromkeys(members)) != len(members):
        article = "an" if role == "owner" else "a"
        raise TopologyInvalid(f"{where}: names {article} {role} twice: {list(members)}")
    for member in members:
        if member not in allowed:
            raise TopologyInvalid(f"{where}: unknown {role} {member}")


def _check_members(members: tuple[Member, ...], checked: tuple[Member, ...] = ()) -> None:
    if not members:
        raise TopologyInvalid("there are no members in the topology")
    ids: dict[int, str] = {}
    names: dict[str, None] = {}
    addresses: dict[tuple[str, int], str] = {}
    validated = {member.id: member for member in checked}
    for member in members:
        address = member.host, member.port
        if validated.get(member.id) is not member:
            check_member(member)
        if member.id in ids:
            raise TopologyInvalid(
                f"members {ids[member.id]} and {member.name} share id {member.id}"
            )
        if member.name in names:
            raise TopologyInvalid(f"two members are named {member.name}")
        if address in addresses:
            raise TopologyInvalid(
                f"members {addresses[address]} and {member.name} share the address {member.address}"
            )
        ids[member.id] = member.name
        names[member.name] = None
        addresses[address] = member.name


def check_member(member: Member) -> None:
    if not 1 <= member.id <= MAX_MEMBER_ID:
        raise TopologyInvalid(f"member id {member.id}: must lie between 1 and {MAX_MEMBER_ID}")
    if MEMBER_NAME.fullmatch(member.name) is None:
        raise TopologyInvalid(
            f"member name {member.name!r}: must be 1 to 63 characters long and begin with a "
            "letter or digit. Use only lowercase letters (a-z), digits, underscores, dots and "
            "hyphens"
        )
    where = f"member {member.name}"
    if HOST_NAME.fullmatch(member.host) is None:
        raise TopologyInvalid(f"{where}: {member.host!r} is not a host name or address")
    if is_multicast(member.host):
        raise TopologyInvalid(f"{where}: {member.host} is a multicast or broadcast address")
    if not 1 <= member.port <= 65_535:
        raise TopologyInvalid(f"{where}: port {member.port} must lie between 1 and 65535")
    if ZONE_NAME.fullmatch(member.zone) is None:
        raise TopologyInvalid(
            f"{where}: zone {member.zone!r} must be at most 128 characters long. Use only "
            "letters (A-Z, a-z), digits, underscores, dots, colons, slashes and hyphens"
        )
    if member.region and MEMBER_NAME.fullmatch(member.region) is None:
        raise TopologyInvalid(
            f"{where}: region {member.region!r} must be 1 to 63 characters long and begin with a "
            "letter or digit. Use only lowercase letters (a-z), digits, underscores, dots and "
            "hyphens"
        )
    if not 1 <= member.weight <= MAX_WEIGHT:
        raise TopologyInvalid(
            f"{where}: weight {member.weight} must lie between 1 and {MAX_WEIGHT}"
        )
