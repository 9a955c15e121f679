"""Messages of reap rounds: how the holders of a partition agree to remove tombstones.

They travel between members, on control connections. ``features/tombstones/reap_rounds.py`` describes the
phases of a round, ``protocol/replicas/reap_generations.py`` the reap generations that fence it. A round
runs like this:

    owner                                    every other holder
    GenerationQuery   ------------------->
                      <-------------------   GenerationState
    ReapRaise         ------------------->   enters the generation
                      <-------------------   ReapStatement
    ReapCommit        ------------------->   records that this round drops
                      <-------------------   ReapCommitted
    ReapDrop          ------------------->   (owners only) removes the records

A *generation* is a number and the member that raised it, packed as ``number << 16 | member``. So
two members never raise the same one.
"""

from typing import Annotated

import msgspec

from kvorum.wire.messages import Message

Whole = Annotated[int, msgspec.Meta(ge=0)]  # a negative number is refused as malformed


class GenerationStates(Message, tag=70):
    """The sender's generations of all partitions; the first message on each control connection.

    If the sender ``asks``, it is answered by another ``GenerationStates`` on the same connection.
    """

    # Partition, its generation, its last drop. Partitions that are not listed are at the first
    # generation.
    entered: list[tuple[Whole, Whole, Whole]]
    unadopted: bytes = b""  # bit map of the partitions without a generation at the sender
    asks: bool = False  # the sender waits for other holders before it serves some partition
    epoch: int = 0  # of the sender's topology, if the cluster itself has made it


class GenerationQuery(Message, tag=71):
    """Asks a holder for its generation of a partition. Answered by ``GenerationState``.

    It begins a round. It is also sent when a record has come with a generation that the sender does
    not know.
    """

    partition: Whole


class GenerationState(Message, tag=72):
    """The sender's generation of one partition.

    Answers ``GenerationQuery``, and a ``ReapRaise`` whose generation is not higher than the
    sender's.
    """

    partition: Whole
    generation: Whole  # the one that the sender has entered
    dropped: Whole  # the last generation whose round removed anything; 0: none that is known
    adopted: bool = True  # False: the sender does not serve the partition yet


class ReapRaise(Message, tag=73):
    """Asks a holder to enter a new generation, and to state what it holds of some keys.

    Answered by ``ReapStatement`` when the entry is on disk, or by ``GenerationState`` if the
    generation is not new. A holder that cannot take part does not answer, which blocks the round.
    """

    partition: Whole
    generation: Whole  # the new one
    dropped: Whole  # the last generation whose round removed anything
    epoch: Whole  # topology epoch of the partition; holders of another epoch do not take part
    keys: list[bytes]  # engine keys of the records to be removed


class KeyStatement(msgspec.Struct, array_like=True, gc=False):
    """The version of one key that a holder had when it entered the generation."""

    version: bytes  # digest of the record; empty: no record, or not an owner
    goes: bool = False  # the record has only tombstones and values that expired long ago
    own_actor: bytes = b""  # the local actor, under which this holder would write the key again
    stray: bool = False  # the holder keeps a hint for the key, so the key cannot be reaped


class ReapStatement(Message, tag=74):
    """Answers ``ReapRaise`` with one statement for each key, in the same order."""

    partition: Whole
    generation: Whole
    epoch: Whole  # topology epoch of the partition at the sender
    keys: list[KeyStatement]


class ReapCommit(Message, tag=75):
    """Asks a holder to record that the round of this generation is going to remove something.

    Answered by ``ReapCommitted``. Nothing is removed before all holders have answered.
    """

    partition: Whole
    generation: Whole


class ReapCommitted(Message, tag=76):
    """Answers ``ReapCommit``: the note is on the sender's disk."""

    partition: Whole
    generation: Whole


class Reaped(msgspec.Struct, array_like=True, gc=False):
    """One key from which a round removes something."""

    key: bytes
    version: bytes  # digest of the record that all owners have stated
    retired: list[bytes] = []  # remove only these actors from the record; empty: remove the record


class ReapDrop(Message, tag=77):
    """Tells the owners to remove exactly these versions: all holders have committed.

    Not answered.
    """

    partition: Whole
    generation: Whole
    epoch: Whole  # topology epoch of the partition; owners of another epoch ignore the message
    reaped: list[Reaped]


Reaping = (
    GenerationStates
    | GenerationQuery
    | GenerationState
    | ReapRaise
    | ReapStatement
    | ReapCommit
    | ReapCommitted
    | ReapDrop
)
