"""Messages that add and remove members, and that report the progress of rebalancing.

Members report their progress to the planner (``features/rebalancing/controller.py``). Command-line
tools and joining nodes connect as clients, and can send a membership change to any node.
"""

from kvorum.base.durations import MEMBER_CHANGE_HEDGE
from kvorum.base.overrides import override
from kvorum.model.cluster.topology import Word
from kvorum.wire.messages.base import ChangeRequest, ClientAnswer, Message


class MoveProgressReport(Message, tag=102):
    """Reports the sender's rebalancing progress to the member that plans partition moves.

    It is sent once a second while partitions are moving, and is also the response to
    ``MoveProgressQuery``.
    """

    progress: Word


class MoveProgressQuery(Message, tag=103):
    """Asks a voter for its rebalancing progress.

    A member that has left the cluster sends this query before it shuts down.
    """


class MembershipRequest(ChangeRequest):
    """Base class of the requests that change the topology."""

    # A node responds with success if its topology already contains the change.
    is_repeatable = True

    @property
    @override
    def hedge_delay_us(self) -> int:
        return MEMBER_CHANGE_HEDGE.us


class JoinQuery(MembershipRequest, tag=104):
    """Client to node: asks to add a new member. The response is ``JoinAnswer``.

    If a member with this name and address already exists, the response describes that member. This
    lets a node rejoin with a new disk.
    """

    request: int
    name: str
    host: str
    port: int
    zone: str = ""
    weight: int = 1
    wall: int = 0  # The joining node's wall clock in microseconds, or 0 if it is not reported.
    region: str = ""  # The region to join, or empty for the default region.


class JoinAnswer(ClientAnswer, tag=105):
    """The response to ``JoinQuery``, which confirms that the joining node is now a member."""

    request: int
    member: int  # The new member's id.
    document: bytes  # A topology that includes the new member, with which the node can start.


class MemberChange(MembershipRequest, tag=106):
    """Client to node: requests a change to one member. The response is ``MemberChanged``."""

    request: int
    name: str
    # "leave" moves the member's data to other nodes and then stops it. "stay" cancels a leave.
    # "lose" declares the member's disk permanently lost. "set" only changes the fields below.
    # "home" makes the region called ``name`` the primary region.
    action: str
    host: str = ""  # The new address, or empty to keep the current one.
    port: int = 0
    zone: str | None = None
    weight: int = 0
    fewer_copies: bool = False  # Allow the member to leave even if fewer than ``n`` members remain.
    # ``name`` is the display name of a region, and the action applies to all of its members.
    of_region: bool = False


class RecoverQuery(MembershipRequest, tag=108):
    """Client to node: declares members or entire regions lost, so that the cluster can continue.

    The response is ``MemberChanged``. This is needed when a majority of the voters, or their disks,
    are permanently lost, because no topology change can be agreed on then. A region is never
    declared lost automatically.
    """

    request: int
    without: list[str]  # The names of the lost members.
    regions: list[str] = []  # The names of the regions that are lost with all their members.


class SpreadQuery(MembershipRequest, tag=750):
    """Client to node: asks to move replicas that share a machine onto different machines.

    The response is ``MemberChanged``. See ``model/placement/machine_spread.py``.
    """

    request: int


class MemberChanged(ClientAnswer, tag=107):
    """The response to ``MemberChange``, which confirms that the change has been agreed on."""

    request: int
    epoch: int  # The version (epoch) of the topology that contains the change.


class ForgetQuery(Message, tag=360):
    """Asks whether a dead member may be declared lost (``features/rebalancing/forgetting.py``)."""

    query: int
    member: int
    epoch: int  # The version of the topology in which the sender has checked the member's replicas.


class ForgetResponse(Message, tag=361):
    """The response to ``ForgetQuery``."""

    query: int
    # Why the member must stay, as a text to show after the sender's name. Empty if it agrees.
    objection: str
    is_overdue: bool  # The sender has considered the member dead for ``forget_after_s``.


class Survivors(Message, tag=362):
    """Names the dead members that may have the only replica of a write (``disk_losses.py``)."""

    # The id of each such member, and the name of the node that has lost data, or another cause.
    members: list[tuple[int, str]]
