"""Messages by which members come and go, and by which partitions move to them.

Members tell the planner how far they are (``features/rebalancing/controller.py``). Clients, which are
commands and nodes that want to join, ask any node for a change of the members.
"""

from kvorum.model.cluster.topology import Word
from kvorum.wire.messages import Message


class WordTold(Message, tag=102):
    """Member to planner, once a second while anything moves: how far the sender is.

    It also answers ``WordQuery``.
    """

    word: Word


class WordQuery(Message, tag=103):
    """Asks a voter for its word; a member does so that has left and wants to stop."""


class JoinQuery(Message, tag=104):
    """Client to node: asks to let a new member in. Answered by ``JoinAnswer``.

    A node that is a member already, by this name and address, is told so. It may have a new disk.
    """

    request: int
    name: str
    host: str
    port: int
    zone: str = ""
    weight: int = 1
    wall: int = 0  # the new node's wall clock in microseconds; 0: it does not say
    region: str = ""  # as in ``Member``


class JoinAnswer(Message, tag=105):
    """Answers ``JoinQuery``: the sender is a member now."""

    request: int
    member: int  # its id
    document: bytes  # the topology that has it, to start with


class MemberChange(Message, tag=106):
    """Client to node: asks for a change of one member. Answered by ``MemberChanged``."""

    request: int
    name: str
    # "leave": give its data to others, then stop; "stay": take that back; "lose": its disk is gone
    # for good; "set": only change what follows; "home": the region of this name becomes home.
    action: str
    host: str = ""  # a new address; empty: the present one
    port: int = 0
    zone: str | None = None
    weight: int = 0
    fewer_copies: bool = False  # let it leave though fewer than ``n`` members stay
    # ``name`` is that of a region, as people call it: all its members leave, or stay.
    of_region: bool = False


class RecoverQuery(Message, tag=108):
    """Client to node: asks to go on without most voters, or regions.

    Answered by ``MemberChanged``. Needed if most voters, or their disks, are lost for good: then
    nothing can be decided any more. Nobody goes on without a region unless a person says so.
    """

    request: int
    without: list[str]  # names of members that are lost
    regions: list[str] = []  # names of those that are lost with all their members


class MemberChanged(Message, tag=107):
    """Answers ``MemberChange``: the change is decided."""

    request: int
    epoch: int  # of the topology that has it


Membership = (
    WordTold | WordQuery | JoinQuery | JoinAnswer | MemberChange | MemberChanged | RecoverQuery
)
