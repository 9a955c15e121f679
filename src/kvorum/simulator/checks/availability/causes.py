"""The causes for which a call may fail or be slow, and the classes of error that each explains."""

from enum import Enum

from kvorum.errors import (
    BadRequest,
    Conflict,
    KvorumError,
    NoNodeReachable,
    OutcomeUnknown,
    Overloaded,
    QuorumNotMet,
    Throttled,
    TooManySiblings,
    UnknownTable,
)
from kvorum.simulator.exemptions import Exemption

_UNSERVED = (QuorumNotMet, OutcomeUnknown)


class Cause(Enum):
    """A description, the exemption that counts it, and the errors that it explains."""

    NO_NODE = "the client reaches no node", Exemption.FAILED_REQUEST, (NoNodeReachable,)
    TOO_FEW_DISKS = "too few nodes have a disk", Exemption.TOO_FEW_DISKS, _UNSERVED
    TOO_FEW_NODES = "too few nodes are healthy", Exemption.FAILED_REQUEST, _UNSERVED
    UNFIT_NODE = "a needed node has a bad disk or clock", Exemption.FAILED_REQUEST, (Overloaded,)
    # ``checks/replicas/expiry.py`` names the exemption.
    FUTURE_TIMESTAMP = "a wrong clock has timestamped the key", None, (Overloaded,)
    STARTING = "a needed node has just started", Exemption.STARTING_NODE, (Overloaded,)
    STARTING_ALONE = "an owner has started without peers", Exemption.STARTING_NODE, _UNSERVED
    EMPTY_REPLICAS = "no healthy owner has data", Exemption.EMPTY_REPLICAS, (*_UNSERVED, Overloaded)
    INTERRUPTED = "a node has failed during the write", Exemption.WAITING_PUT, (OutcomeUnknown,)
    DEADLINE = "a delayed write has missed its deadline", Exemption.WAITING_PUT, (Overloaded,)
    PAGE = "a page has waited for a silent node", Exemption.FAILED_REQUEST, (QuorumNotMet,)
    ELECTION = "the leader may just have changed", Exemption.FAILED_REQUEST, _UNSERVED
    QUEUED = (
        "an earlier write of the key was slow",
        Exemption.QUEUED_WRITE,
        (*_UNSERVED, Overloaded),
    )
    SEARCH = "the write has looked for owners", Exemption.SEARCH_FOR_OWNERS, _UNSERVED
    SHORT_TIMEOUT = "the usual delays exceed the timeout", Exemption.FAILED_REQUEST, _UNSERVED
    OWN_HINTED_WRITE = "the client's own write is cut off", Exemption.OWN_HINTED_WRITE, _UNSERVED
    AWAITED_WRITE = "the write to include may be unreachable", Exemption.FAILED_REQUEST, _UNSERVED
    LOST_REGION = (
        "a region is being declared lost",
        Exemption.FAILED_REQUEST,
        (*_UNSERVED, Overloaded),
    )

    FULL_BUFFER = "a needed node is at its limit", Exemption.OVERLOAD, (*_UNSERVED, Overloaded)
    FULL_HINTS = "a hint exceeds its limit", Exemption.OVERLOAD, (*_UNSERVED, Overloaded)
    MANY_REQUESTS = (
        "the limit of requests is reached",
        Exemption.OVERLOAD,
        (OutcomeUnknown, Overloaded),
    )
    MANY_SIBLINGS = "the limit of siblings is reached", Exemption.OVERLOAD, (TooManySiblings,)
    CONTENDED_ITEM = "the item's queue is too long", Exemption.OVERLOAD, (Overloaded,)
    RATE_LIMIT = "the table has a rate limit", Exemption.OVERLOAD, (Throttled, OutcomeUnknown)

    DROPPING = (
        "the drop has not reached all nodes",
        Exemption.CONCURRENT_DROP,
        (*_UNSERVED, UnknownTable),
    )
    CONDITION = "a conditional put has met another write", None, (Conflict,)
    OWN_QUORUM = "the call names more nodes than its region has", None, (BadRequest,)
    DROPPED = "the table is dropped", None, (UnknownTable,)
    # ``checks/data_loss.py`` names the exemption.
    LOST_TABLE = "the table's settings are lost", None, (*_UNSERVED, UnknownTable)

    def __init__(
        self, text: str, exemption: Exemption | None, errors: tuple[type[KvorumError], ...]
    ) -> None:
        self.text = text
        self.exemption = exemption
        self.errors = errors
