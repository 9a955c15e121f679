"""Paxos messages, with which voters agree on the next topology.

See ``features/rebalancing/paxos.py``. Each message names the epoch and the hash of the topology
that is to be replaced, and a voter with a different topology does not respond. Both sides therefore
have the same base, and a proposed topology can be sent as a delta.
"""

import msgspec

from kvorum.wire.messages import Message
from kvorum.wire.messages.gossip import PromotionDelta, TopologyDelta


class Ballot(msgspec.Struct, array_like=True, frozen=True, order=True, gc=False):
    """A Paxos ballot, which uniquely identifies one attempt of a proposer."""

    number: int = 0
    member: int = 0  # The proposer's member id.
    # A random value that the proposer generates at each start. It keeps ballots unique if the
    # proposer has a new disk and has forgotten its earlier ballot numbers.
    nonce: bytes = b""


class Prepare(Message, tag=110):
    """Paxos phase 1: asks a voter to promise a ballot. The response is ``Promise``."""

    epoch: int
    hash: bytes
    ballot: Ballot


class Promise(Message, tag=111):
    """Promises not to accept any lower ballot. The promise is on the sender's disk."""

    epoch: int
    hash: bytes
    # The highest ballot that the voter has promised. If it is higher than the requested ballot, the
    # request was rejected.
    ballot: Ballot
    # The ballot of the topology that the voter has accepted. Its number is 0 if there is none.
    accepted: Ballot
    document: bytes  # Unused and always empty.
    # The accepted topology as a delta, if there is one.
    change: TopologyDelta | PromotionDelta | None = None


class Accept(Message, tag=112):
    """Paxos phase 2: asks a voter to accept a topology.

    The response is ``Accepted``, or ``Promise`` if the voter rejects the ballot.
    """

    epoch: int
    hash: bytes
    ballot: Ballot
    document: bytes  # Unused and always empty.
    change: TopologyDelta | PromotionDelta | None = None  # The proposed topology as a delta.


class Accepted(Message, tag=113):
    """Confirms that the sender has accepted this ballot's topology and has synced it to disk."""

    epoch: int
    hash: bytes
    ballot: Ballot


PaxosMessage = Prepare | Promise | Accept | Accepted
