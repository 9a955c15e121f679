"""Messages of exchange: how two owners find the records in which they differ.

They travel between members, on control connections. A round begins with an ``ExchangeDigest``, one
hash over everything that both nodes own. If the hashes differ, the receiver starts a descent: it
asks for blocks, then leaves, then keys (``protocol/anti_entropy/merkle_diff.py``). The records themselves
are sent as puts, in batches.

All queries and answers have the field ``number``. The node that asks numbers its descents, and
answers repeat the number, so that answers to an abandoned descent are recognised. Lists of hashes
are packed into ``bytes``, eight bytes each, little-endian, in the order of the list beside them.
"""

from kvorum.wire.messages import Message


class ExchangeMessage(Message):
    """Base class of the messages below."""


class ExchangeDigest(ExchangeMessage, tag=50):
    """Begins a round: what the sender holds of all partitions that it shares with the receiver.

    Between equal nodes this is the only message of a round. If the receiver's digest differs, it
    starts a descent.
    """

    epoch: int  # of the sender's topology; with another epoch the shared partitions may differ
    digest: int  # one hash over the leaves of the shared partitions
    known: bool = True  # False: the sender is still recomputing leaves, so ``digest`` says nothing
    asks: bool = False  # the sender is catching up, and wants the receiver's digest as an answer


class WholeCopies(ExchangeMessage, tag=59):
    """Comes before a digest that was asked for, where there are several regions.

    A copy that has never been complete needs an exchange with one of them.
    """

    whole: bytes  # bit map of the partitions in which the sender lacks nothing
    all_met: bytes  # of those in which it lacks at most what is in other regions alone


class BlocksQuery(ExchangeMessage, tag=51):
    """Asks which of some blocks of leaves differ. Answered by ``BlocksAnswer``."""

    number: int
    blocks: list[int]  # numbers of the blocks
    hashes: bytes  # the sender's hash of each


class BlocksAnswer(ExchangeMessage, tag=52):
    """Answers ``BlocksQuery``. Blocks in neither list are equal."""

    number: int
    differing: list[int]  # blocks whose hashes differ
    unknown: list[int]  # blocks that the answering node cannot compare now
    fills: bool = False  # the answering node takes ``EntriesQuery`` with ``most``
    sums: bool = False  # the answering node takes ``StretchesQuery``
    longer: int = 1  # it takes queries about leaves and keys that are so many times as long


class LeavesQuery(ExchangeMessage, tag=53):
    """Asks which of some leaves differ. Answered by ``LeavesAnswer``."""

    number: int
    leaves: list[int]  # numbers of the leaves
    values: bytes  # the sender's value of each


class LeavesAnswer(ExchangeMessage, tag=54):
    """Answers ``LeavesQuery``. Leaves in neither list are equal."""

    number: int
    differing: list[int]  # leaves whose values differ
    values: bytes  # the answering node's values of these
    unknown: list[int]  # leaves that the answering node cannot compare now


class EntriesQuery(ExchangeMessage, tag=55):
    """Lists the records that the sender holds in some leaves, within a range of keys.

    The receiver first sends, as puts, each record that is not listed or has another hash. When
    these puts are answered it sends ``EntriesAnswer``.
    """

    number: int
    leaves: list[int]  # the leaves that are compared
    start: bytes  # first engine key of the range
    end: bytes  # end of the range, excluded
    keys: list[bytes]  # engine keys of the sender's records
    hashes: bytes  # the hash of each record
    # How many records the sender takes as an answer, in runs. 0: each by itself, and few.
    most: int = 0


class EntriesAnswer(ExchangeMessage, tag=56):
    """Answers ``EntriesQuery``, after the missing records have been sent."""

    number: int
    end: bytes  # the range is compared up to here, which may be less than was asked for
    wanted: list[bytes]  # keys of records that the answering node lacks or holds differently
    sent: int  # records that the answering node has delivered
    failed: int  # records that it could not deliver
    hashes: bytes = b""  # of its own records, for the first keys of ``wanted``: those that it holds


class StretchesQuery(ExchangeMessage, tag=57):
    """Asks which stretches of a leaf with many records differ. Answered by ``StretchesAnswer``."""

    number: int
    leaf: int
    bounds: list[bytes]  # engine keys: each stretch ends where the next one begins
    hashes: bytes  # the XOR of the hashes of the sender's records in each


class StretchesAnswer(ExchangeMessage, tag=58):
    """Answers ``StretchesQuery``. Stretches that it does not name are equal."""

    number: int
    differing: list[int]  # places in the list of stretches


Exchanging = (
    ExchangeDigest
    | WholeCopies
    | BlocksQuery
    | BlocksAnswer
    | LeavesQuery
    | LeavesAnswer
    | EntriesQuery
    | EntriesAnswer
    | StretchesQuery
    | StretchesAnswer
)
