"""Membership messages: the probes of the failure detector, and gossip.

They travel between members on control connections. Probes detect which members are alive
(``protocol/members/failure_detector.py``). All probe messages except the nack also carry a
``GossipPayload``, so gossip needs few messages of its own (``protocol/members/gossip.py``).

The sender of a request chooses its ``number``, and the response repeats it. An ack is sent on the
connection on which the probe arrived. The helper in an indirect probe responds on its own
connection.
"""

import msgspec

from kvorum.model.cluster.member_status import MemberStatus
from kvorum.model.cluster.topology import EpochNote, HomeChange, Member
from kvorum.model.tables import TableSettings
from kvorum.model.users import AclRegister
from kvorum.wire.messages.base import Message


class GossipMessage(Message):
    """Base class of the probe and gossip messages."""


class GossipPayload(msgspec.Struct, array_like=True, gc=False):
    """The gossip that is piggybacked on a message: the sender's state and some recent updates."""

    sender_status: MemberStatus  # The sender's own membership status.
    topology_epoch: int  # The version (epoch) of the newest topology that the sender knows.
    tables_version: int  # A hash of all table settings, users, access rights and rate limits.
    statuses: list[MemberStatus] = []  # Updates to the status of members.
    tables: list[TableSettings] = []  # Updates to table settings.
    users: list[AclRegister] = []  # Updates to users, access rights and rate limits.


class Probe(GossipMessage, tag=40):
    """Checks whether a member is alive. The response is ``ProbeAck``.

    A node probes one member in each round.
    """

    tables_path = ("gossip", "tables")

    number: int
    # The time of sending, on the sender's monotonic clock. The ack repeats this time, so that the
    # sender can measure the round trip.
    sent_at: int
    gossip: GossipPayload


class ProbeAck(GossipMessage, tag=41):
    """The response to ``Probe``, which shows that the sender is alive."""

    tables_path = ("gossip", "tables")

    number: int
    echo: int  # The probe's ``sent_at``.
    wall: int  # The sender's wall clock in microseconds, which is used to detect clock skew.
    gossip: GossipPayload
    # The sender's corrected time if its peers have confirmed that time, and otherwise 0.
    confirmed_wall: int | None = None


class ProbeRequest(GossipMessage, tag=42):
    """Asks another member (the helper) to probe ``target``, which ignored a direct probe.

    The response is ``ProbeRelayed`` if the target responds to the helper in time, and otherwise
    ``ProbeNack``.
    """

    tables_path = ("gossip", "tables")

    number: int
    target: int  # The id of the member to probe.
    gossip: GossipPayload


class ProbeRelayed(GossipMessage, tag=43):
    """A response to ``ProbeRequest``: the target responded to the helper, so it is alive."""

    tables_path = ("gossip", "tables")

    number: int
    gossip: GossipPayload


class ProbeNack(GossipMessage, tag=44):
    """A response to ``ProbeRequest``: the target did not respond to the helper either.

    This shows the requester that at least the helper is reachable.
    """

    number: int


class PushPull(GossipMessage, tag=45):
    """Sends the status of all members as the sender knows it, and requests the receiver's view.

    A node sends this message to the first members that it reaches after starting, and to a random
    member at long intervals. It also sends it to a member whose gossip shows different versions of
    the shared state, such as the table settings. The response is ``PushPullResponse``.
    """

    tables_path = ("gossip", "tables")

    number: int
    gossip: GossipPayload  # Contains the status of every member.


class AssignmentDelta(msgspec.Struct, array_like=True, gc=False):
    """The new assignment of some partitions. The fields mirror the topology's partition entries."""

    # The first partition number, followed by the difference from each partition to the next.
    partition_gaps: list[int]
    epoch: int
    owners: tuple[int, ...]
    fallbacks: tuple[int, ...] = ()
    keepers: tuple[int, ...] = ()
    next_owners: tuple[int, ...] = ()
    last_owners: tuple[int, ...] = ()
    passed: int = 0


class TopologyDelta(GossipMessage, tag=48):
    """Sends a newer topology as a list of changes instead of the complete document.

    It is sent only to members that announced support in their handshake. If the receiver has no
    topology to which the changes apply, it responds with ``TopologyPull``.
    """

    # The receiver can apply the changes if its topology has at least this version (epoch).
    since: int
    epoch: int  # The version (epoch) of the newer topology.
    hash: bytes  # The hash of the newer topology's document.
    previous: bytes  # This field and the next three are copied from the newer topology.
    planner: int
    voters: tuple[int, ...]
    next_member: int
    members: list[Member]  # Members that were added or changed.
    removed_members: list[int]  # The ids of members that were removed.
    entries: list[AssignmentDelta]
    history: list[EpochNote]


class PromotionDelta(TopologyDelta, tag=39):
    """A ``TopologyDelta`` that also describes a change of the primary region.

    A cluster sends this form once it has begun such a change.
    """

    home_change: HomeChange


class PushPullResponse(GossipMessage, tag=46):
    """The response to ``PushPull``, including any state that is newer than the requester's."""

    tables_path = ("gossip", "tables")

    number: int
    # Contains the status of every member, and all tables if the two nodes' versions differ.
    gossip: GossipPayload
    document: bytes = b""  # The newest topology, if the requester has an older one.
    # The newest topology as a list of changes, if the requester can apply such a list to its own
    # topology.
    change: TopologyDelta | PromotionDelta | None = None
    is_blank: bool = False  # The sender has a new disk, and may lack tables (``confirmation.py``).


class TopologyPush(GossipMessage, tag=47):
    """Sends a complete topology to a member whose gossip showed that it has an older one."""

    document: bytes


class TopologyPull(GossipMessage, tag=49):
    """Requests a newer topology, because the sender could not apply a delta.

    The response is ``TopologyPush`` or ``TopologyDelta``.
    """

    # The version (epoch) of the sender's newest topology, or 0 if the sender needs the complete
    # document.
    epoch: int
