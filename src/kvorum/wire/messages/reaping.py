"""Messages of reap rounds, in which the nodes of a partition agree to remove tombstones.

They travel between members on control connections. ``features/tombstones/reap_rounds.py`` describes
the phases of a round, and ``protocol/replicas/reap_generations.py`` describes the reap generations
that fence it. A round runs as follows:

    coordinating owner                       every other node assigned to the partition
    GenerationQuery   ------------------->
                      <-------------------   GenerationState
    ReapPrepare       ------------------->   enters the new generation
                      <-------------------   ReapPrepareResponse
    ReapCommit        ------------------->   records that this round removes data
                      <-------------------   ReapCommitted
    ReapDrop          ------------------->   removes the records (owners only)

A *generation* consists of a number and the member that started it, packed as
``number << 16 | member``, so two members never start the same generation.
"""

from typing import Annotated

import msgspec

from kvorum.wire.messages.base import Message

# A counter or id that cannot be negative. The decoder rejects a negative number as malformed.
NonNegative = Annotated[int, msgspec.Meta(ge=0)]


class GenerationStates(Message, tag=70):
    """The sender's reap generation per partition.

    This is the first message on a control connection.

    If ``wants_response`` is set, the receiver responds with its own ``GenerationStates`` on the
    same connection.
    """

    # For each partition: its number, its reap generation, and the last generation that removed
    # data. Partitions that are not listed are in the first generation.
    entered: list[tuple[NonNegative, NonNegative, NonNegative]]
    # Bitmap of the partitions for which the sender has a new replica that has not learned about
    # past tombstone removals yet.
    unadopted: bytes = b""
    # The sender has a partition that it cannot serve until other nodes have told it about past
    # tombstone removals.
    wants_response: bool = False
    # The version (epoch) of the sender's topology. It is set only if the members agreed on that
    # topology, rather than reading it from the initial file.
    epoch: int = 0


class GenerationQuery(Message, tag=71):
    """Requests a node's reap generation for a partition.

    The response is ``GenerationState``. This message begins a round. A node also sends it when it
    receives a record with a generation that it does not know.
    """

    partition: NonNegative


class GenerationState(Message, tag=72):
    """The sender's reap generation for one partition.

    This is the response to ``GenerationQuery``, and to a ``ReapPrepare`` whose generation is not
    higher than the sender's.
    """

    partition: NonNegative
    # Identifies the latest round of tombstone removal that the sender has joined.
    generation: NonNegative
    # Identifies the last round of tombstone removal that actually removed data, or 0 if none is
    # known.
    dropped: NonNegative
    # False if the sender does not serve the partition yet, or cannot join a new round.
    adopted: bool = True


class ReapPrepare(Message, tag=73):
    """Asks a node to join a round of tombstone removal, and to report its versions of keys.

    Each round has a new, higher generation. The response is ``ReapPrepareResponse`` once that
    generation is on disk, or ``GenerationState`` if the generation is not new. A node that cannot
    participate does not respond, which blocks the round.
    """

    partition: NonNegative
    generation: NonNegative  # Identifies the new round of tombstone removal.
    # Identifies the last round of tombstone removal that actually removed data.
    dropped: NonNegative
    # The epoch in which the partition's assignment last changed. A node that has a different
    # epoch does not participate in the tombstone removal.
    epoch: NonNegative
    keys: list[bytes]  # The engine keys of the records to remove.


class KeyReport(msgspec.Struct, array_like=True, gc=False):
    """The version of one key that a node had when it joined a round of tombstone removal."""

    version: bytes  # The record's digest. Empty if the node has no record or is not an owner.
    # The record contains only tombstones and values that expired long ago.
    is_reapable: bool = False
    # The writer id (actor) that this node would use for its next write of the key. That id must not
    # be removed from the record's version vector.
    local_actor: bytes = b""
    # The node has a hint for the key, so the key's tombstone cannot be removed yet.
    has_hint: bool = False


class ReapPrepareResponse(Message, tag=74):
    """The response to ``ReapPrepare``, with one report per key, in the same order."""

    partition: NonNegative
    generation: NonNegative
    # The epoch in which the partition's assignment last changed, according to the sender.
    epoch: NonNegative
    keys: list[KeyReport]


class ReapCommit(Message, tag=75):
    """Asks a node to record on disk that this round of tombstone removal will remove data.

    The response is ``ReapCommitted``. Nothing is removed until all of the partition's nodes have
    responded.
    """

    partition: NonNegative
    generation: NonNegative


class ReapCommitted(Message, tag=76):
    """Confirms that the sender has recorded a ``ReapCommit`` on disk."""

    partition: NonNegative
    generation: NonNegative


class ReapedKey(msgspec.Struct, array_like=True, gc=False):
    """A key whose deleted record is to be removed, or whose version vector is to be pruned."""

    key: bytes
    version: bytes  # The digest of the record that all owners reported.
    # The actors to remove from the record's version vector. If the list is empty, the entire record
    # is removed.
    retired: list[bytes] = []


class ReapDrop(Message, tag=77):
    """Tells the owners to remove exactly these versions, after all nodes have committed.

    There is no response.
    """

    partition: NonNegative
    generation: NonNegative
    # The epoch in which the partition's assignment last changed. An owner that has a different
    # epoch ignores the message.
    epoch: NonNegative
    reaped: list[ReapedKey]
