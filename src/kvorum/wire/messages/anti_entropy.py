"""Anti-entropy messages, with which two owners find the records in which they differ.

They travel between members on control connections. A round begins with an ``AntiEntropyDigest``,
which is one hash over all partitions that both nodes own. If the hashes differ, the receiver starts
a Merkle diff, which compares blocks of leaves, then leaves, and then keys
(``protocol/anti_entropy/merkle_diff.py``). The records themselves are sent as puts, in batches.

The field ``number`` of a query identifies the sender's diff. Responses repeat it, so that responses
to an abandoned diff can be recognized. Lists of hashes are packed into ``bytes``, with eight
little-endian bytes per hash, in the order of the accompanying list.
"""

from msgspec import field

from kvorum.wire.messages import Message


class AntiEntropyMessage(Message):
    """Base class of the anti-entropy messages."""


class AntiEntropyDigest(AntiEntropyMessage, tag=50):
    """Begins anti-entropy with a hash of the partitions that the sender and receiver share.

    If the two nodes have the same data, no further message is needed. Otherwise the receiver starts
    comparing the two nodes' Merkle trees.
    """

    # The version (epoch) of the sender's topology. Nodes with different versions might disagree
    # about which partitions they share.
    epoch: int
    digest: int  # One hash over the Merkle tree leaves of all partitions that both nodes own.
    # False if the sender is still rebuilding its Merkle trees, in which case ``digest`` is
    # meaningless.
    is_valid: bool = True
    # The sender may have missed writes, and wants the receiver to respond with its own digest.
    wants_digest: bool = False


class CompleteReplicas(AntiEntropyMessage, tag=59):
    """Reports the partitions for which the sender has all data.

    In a cluster with several regions, a node sends this message before an ``AntiEntropyDigest``
    that the peer has requested. A replica that has never had all data must run anti-entropy with a
    replica that has all data.
    """

    complete: bytes  # Bitmap of the partitions for which the sender has all data.
    # Bitmap of the partitions for which the sender has all data that exists in its own region. The
    # sender might lack data that exists only in other regions.
    locally_complete: bytes


class BlocksQuery(AntiEntropyMessage, tag=51):
    """Asks which of these blocks (groups of Merkle tree leaves) differ.

    The response is ``BlocksResponse``.
    """

    number: int
    blocks: list[int]  # Block numbers.
    hashes: bytes  # The sender's hash of each block.


class BlocksResponse(AntiEntropyMessage, tag=52):
    """The response to ``BlocksQuery``. Blocks that are in neither list are equal."""

    number: int
    differing: list[int]  # Blocks whose hashes differ.
    unknown: list[int]  # Blocks that the responder cannot compare at the moment.
    # The next two flags are unused, but keep the positions of the later fields.
    supports_bulk: bool = False
    supports_subranges: bool = False
    # The responder accepts queries that list up to this many times the normal number of leaves or
    # keys.
    size_factor: int = 1
    # Some engine keys in the differing blocks that the responder has written while the requester
    # was unavailable. The requester compares them with a ``MissedKeysQuery``.
    missed: list[bytes] = field(default_factory=list)


class MissedKeysQuery(AntiEntropyMessage, tag=330):
    """Like ``RecordsQuery``, but compares only the listed keys instead of whole leaves.

    The response is ``RecordsResponse``.
    """

    number: int
    keys: list[bytes]  # Sorted engine keys.
    hashes: bytes  # The hash of the sender's record for each key, or 0 if it has none.


class LeavesQuery(AntiEntropyMessage, tag=53):
    """Asks which of these Merkle tree leaves differ. The response is ``LeavesResponse``."""

    number: int
    leaves: list[int]  # Leaf numbers.
    values: bytes  # The sender's hash of each leaf.


class LeavesResponse(AntiEntropyMessage, tag=54):
    """The response to ``LeavesQuery``. Leaves that are in neither list are equal."""

    number: int
    differing: list[int]  # Leaves whose hashes differ.
    values: bytes  # The responder's hashes of the differing leaves.
    unknown: list[int]  # Leaves that the responder cannot compare at the moment.


class RecordsQuery(AntiEntropyMessage, tag=55):
    """Lists the sender's records in some leaves, within a range of keys.

    The receiver first sends a put for each of its records that is not listed or has a different
    hash. When those puts have completed, it sends ``RecordsResponse``.
    """

    number: int
    leaves: list[int]  # The leaves to compare.
    start: bytes  # The first engine key of the range.
    end: bytes  # The exclusive end of the range.
    keys: list[bytes]  # The engine keys of the sender's records.
    hashes: bytes  # The hash of each record.
    # The number of records that the receiver may send back in bulk, with many records per
    # operation. If it is 0, the receiver sends only a few records, one at a time.
    bulk_records_max: int = 0


class RecordsResponse(AntiEntropyMessage, tag=56):
    """The response to ``RecordsQuery``, sent after the records that the requester lacked."""

    number: int
    end: bytes  # The end of the range that was compared, which may be before the requested end.
    wanted: list[bytes]  # Keys for which the responder has no record or a different record.
    sent: int  # The number of records that the responder delivered.
    failed: int  # The number of records that the responder failed to deliver.
    # The hashes of the responder's records for the keys in ``wanted``. Keys for which the responder
    # has no record have no hash, and come last in ``wanted``.
    hashes: bytes = b""


class SubrangesQuery(AntiEntropyMessage, tag=57):
    """Asks which subranges of a large leaf differ. The response is ``SubrangesResponse``."""

    number: int
    leaf: int
    # The engine keys that delimit the subranges. Each subrange ends where the next one begins.
    bounds: list[bytes]
    hashes: bytes  # For each subrange, the XOR of the hashes of the sender's records.


class SubrangesResponse(AntiEntropyMessage, tag=58):
    """The response to ``SubrangesQuery``. Subranges that are not listed are equal."""

    number: int
    differing: list[int]  # Indexes of the subranges that differ.


class RegionInflow(AntiEntropyMessage, tag=421):
    """Tells a node of the same region that records from another region are slowly arriving."""

    # The ranges of engine keys that the sender has asked for, each from its start to its end.
    ranges: list[tuple[bytes, bytes]] = []
    is_arriving: bool = True  # False if the sender has only just asked, or has received them.


AnyAntiEntropyMessage = (
    AntiEntropyDigest
    | CompleteReplicas
    | BlocksQuery
    | BlocksResponse
    | MissedKeysQuery
    | LeavesQuery
    | LeavesResponse
    | RecordsQuery
    | RecordsResponse
    | SubrangesQuery
    | SubrangesResponse
    | RegionInflow
)
