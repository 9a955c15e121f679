"""Messages of membership: probes of the failure detector, and gossip.

They travel between members, on control connections. Probes find out which members are alive
(``protocol/members/failure_detector.py``). Every message except the nack also carries ``News``, so
gossip needs hardly any messages of its own (``protocol/members/gossip.py``).

A field ``number`` is chosen by the node that asks, and repeated in the answer. An ack comes back on
the connection of its probe; helpers answer on their own connection.
"""

import msgspec

from kvorum.model.cluster.member_status import Belief
from kvorum.model.cluster.topology import EpochNote, HomeChange, Member
from kvorum.model.tables import TableSettings
from kvorum.model.users import Register
from kvorum.wire.messages import Message


class GossipMessage(Message):
    """Base class of the messages below."""


class News(msgspec.Struct, array_like=True, gc=False):
    """The gossip in a message: the sender's own state and versions, and some rumours."""

    own: Belief  # what the sender says of itself
    topology_epoch: int  # of the newest topology document that the sender knows
    tables_version: int  # a hash over all table settings, users, rights and limits
    beliefs: list[Belief] = []  # rumours about members
    tables: list[TableSettings] = []  # rumours about tables
    users: list[Register] = []  # rumours about users, rights and limits


class Probe(GossipMessage, tag=40):
    """Asks a member for a sign of life; one member in each round. Answered by ``ProbeAck``."""

    number: int
    sent_at: int  # the sender's monotonic clock, returned in the ack to measure the round trip
    news: News


class ProbeAck(GossipMessage, tag=41):
    """Answers ``Probe``: the sender is alive."""

    number: int
    echo: int  # ``sent_at`` of the probe
    wall: int  # the sender's wall clock in microseconds, for the detection of clock skew
    news: News


class ProbeRequest(GossipMessage, tag=42):
    """Asks a helper to probe ``target``, which has not answered the sender.

    Answered by ``ProbeRelayed`` when the target answers the helper, or by ``ProbeNack`` if it does
    not do so in time.
    """

    number: int
    target: int  # member id
    news: News


class ProbeRelayed(GossipMessage, tag=43):
    """Answers ``ProbeRequest``: the target has answered the helper, so it is alive."""

    number: int
    news: News


class ProbeNack(GossipMessage, tag=44):
    """Answers ``ProbeRequest``: the target has not answered the helper either.

    It shows the asking node that at least the helper is reachable.
    """

    number: int


class PushPull(GossipMessage, tag=45):
    """Sends all beliefs of the sender, and asks for all of the receiver's.

    Sent to the first members after a start, to a random member at long intervals, and when versions
    differ. Answered by ``PushPulled``.
    """

    number: int
    news: News  # with all beliefs of the sender


class EntryChanged(msgspec.Struct, array_like=True, gc=False):
    """The new entry of some partitions, with the fields of ``PartitionEntry``."""

    steps: list[int]  # the partitions: the first one, then how far each is from the last
    epoch: int
    owners: tuple[int, ...]
    fallbacks: tuple[int, ...] = ()
    keepers: tuple[int, ...] = ()
    next_owners: tuple[int, ...] = ()
    last_owners: tuple[int, ...] = ()
    passed: int = 0


class TopologyChanged(GossipMessage, tag=48):
    """Sends what a newer topology changes, to members whose handshake says that they take it.

    Answered by ``TopologyWanted`` if the receiver has no topology that this is a change of.
    """

    since: int  # the receiver must have this epoch, or a later one
    epoch: int  # of the newer topology
    hash: bytes  # of its document
    previous: bytes  # this and the next three: as in the document
    planner: int
    voters: tuple[int, ...]
    next_member: int
    members: list[Member]  # that are new or others than before
    gone: list[int]  # ids of members that it names no more
    entries: list[EntryChanged]
    history: list[EpochNote]


class HomeChanged(TopologyChanged, tag=39):
    """In place of ``TopologyChanged`` once a cluster has begun to change its home."""

    home_change: HomeChange


class PushPulled(GossipMessage, tag=46):
    """Answers ``PushPull``, with newer documents than the asking node has."""

    number: int
    news: News  # with all beliefs of the sender, and all tables if their versions differ
    document: bytes = b""  # the newest topology document, if the asking node's is older
    # What differs in it, if that is enough.
    change: TopologyChanged | HomeChanged | None = None


class TopologyTold(GossipMessage, tag=47):
    """Sends a newer topology document to a member whose ``News`` has named an older epoch."""

    document: bytes


class TopologyWanted(GossipMessage, tag=49):
    """Asks for a newer topology: the sender could not apply a change.

    Answered by ``TopologyTold`` or ``TopologyChanged``.
    """

    epoch: int  # of the newest topology that the sender has; 0: it needs the whole document


Gossiping = (
    Probe
    | ProbeAck
    | ProbeRequest
    | ProbeRelayed
    | ProbeNack
    | PushPull
    | PushPulled
    | TopologyTold
    | TopologyChanged
    | HomeChanged
    | TopologyWanted
)
