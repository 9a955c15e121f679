"""Messages by which voters decide the next topology (``features/rebalancing/paxos.py``).

Each names the epoch that is to be succeeded, and a hash of its topology: a voter with another one
does not answer. So both have that topology, and a proposed one can travel as what it changes.
"""

import msgspec

from kvorum.wire.messages import Message
from kvorum.wire.messages.gossip import HomeChanged, TopologyChanged


class Ballot(msgspec.Struct, array_like=True, frozen=True, order=True, gc=False):
    """The number of one attempt. No two attempts have the same."""

    number: int = 0
    member: int = 0  # who makes it
    nonce: bytes = b""  # of its start: a member with a new disk does not know its earlier numbers


class Prepare(Message, tag=110):
    """Asks a voter to take part in an attempt. Answered by ``Promise``."""

    epoch: int
    hash: bytes
    ballot: Ballot


class Promise(Message, tag=111):
    """The sender accepts nothing of a lower ballot any more; it is on its disk."""

    epoch: int
    hash: bytes
    ballot: Ballot  # the highest one that it has promised; higher than asked: it has refused
    accepted: Ballot  # of the topology that it has accepted; number 0: none
    document: bytes  # always empty
    # What that topology changes, if there is one.
    change: TopologyChanged | HomeChanged | None = None


class Accept(Message, tag=112):
    """Asks a voter to accept a topology. Answered by ``Accepted``, or by ``Promise`` if refused."""

    epoch: int
    hash: bytes
    ballot: Ballot
    document: bytes  # always empty
    change: TopologyChanged | HomeChanged | None = None  # what the topology changes


class Accepted(Message, tag=113):
    """The sender has accepted the topology of this ballot; it is on its disk."""

    epoch: int
    hash: bytes
    ballot: Ballot


Deciding = Prepare | Promise | Accept | Accepted
