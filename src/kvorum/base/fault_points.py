"""Named points in the code at which the simulator can inject a fault.

Some faults are hard or impossible to cause from outside, such as a crash between two statements, a
response that takes one more event loop iteration, or a state that changes between two checks. At
such a point the code calls ``if env.faults.hit("repair.drop"): ...`` and acts out the fault itself.
In production no point ever fires.

The simulator enables a random subset of the points for each seed, and counts how often they fire. A
point that fires in no seed reveals code that the simulation does not reach.

``POINTS`` describes every point. A test checks that each point is listed here and used in exactly
one place.
"""

from typing import Final

from mypy_extensions import mypyc_attr

POINTS: Final[dict[str, str]] = {
    "connection.goes_on": (
        "the node checks a connection, and just afterwards the peer acknowledges data that a "
        "network partition had delayed"
    ),
    "engine.comes_back": (
        "a read fails, but the storage engine recovers before the node checks whether it is "
        "available"
    ),
    "exchange.question_lost": "an anti-entropy request does not reach the other replica",
    "exchange.record_lost": "anti-entropy fails to send a record",
    "get.hedge_at_once": "a get immediately queries one more replica than it needs",
    "handoff.before_send": (
        "the node crashes between delivering two hints (writes held for an unreachable node)"
    ),
    "handoff.send_again": (
        "a hint (a write held for an unreachable node) is sent again although it was already "
        "delivered"
    ),
    "hint.before_ack": (
        "a node crashes after storing a hint (a write held for an unreachable node) but "
        "before acknowledging it"
    ),
    "hint.before_drop": (
        "the node delivers a hint (a write held for an unreachable node), but crashes before "
        "it records the delivery"
    ),
    "hint.before_shed": (
        "the node crashes just before it discards a hint (a write held for an unreachable node) "
        "that enough replicas already have"
    ),
    "log.sync_fails": "a successful sync of the write-ahead log is reported as failed",
    "log.write_refused": (
        "the disk refuses all writes to the write-ahead log in one event loop iteration"
    ),
    "put.before_replicate": "the node crashes after creating a version but before replicating it",
    "reap.before_commit": "the node crashes before it commits a round of tombstone removal",
    "reap.before_state": (
        "a replica crashes during a round of tombstone removal, after it has joined the round "
        "but before it reports its records"
    ),
    "reap.drop_lost": "the message that tells a replica which tombstones it may remove is lost",
    "repair.drop": "a read repair is not sent",
    "replica.answer_later": "a replica postpones a batch of puts and asks the sender to retry them",
}


@mypyc_attr(allow_interpreted_subclasses=True)
class Faults:
    """Decides whether a fault point fires. Production uses this class, which never fires."""

    __slots__ = ()

    def hit(self, name: str) -> bool:
        """Return whether the caller should act out the named fault now."""
        return False

    def crash(self, name: str) -> None:
        """Mark a point at which the simulator may crash the process.

        After a crash, this does not return.
        """


NO_FAULTS: Final = Faults()
