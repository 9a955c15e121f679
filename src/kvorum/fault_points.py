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
    "connection.goes_on": "what a cut has held up is confirmed right after the node has looked",
    "engine.comes_back": "a record cannot be read, and the engine is back before it is asked why",
    "exchange.question_lost": "a question of an exchange does not reach the other owner",
    "exchange.record_lost": "a record that exchange would send is not sent",
    "get.hedge_at_once": "a get asks one owner more than it needs, from the start",
    "handoff.before_send": "the node dies between two hints on their way home",
    "handoff.send_again": "a hint that its owner has is kept, and sent once more",
    "hint.before_ack": "a fallback dies between writing a hint and answering",
    "hint.before_drop": "the node dies before it notes that an owner has taken its hint",
    "hint.before_shed": "the node dies before it lets go of a hint that owners cover",
    "log.sync_fails": "a sync of the log is reported as failed, though it was none",
    "log.write_refused": "the disk takes nothing of what a turn writes to the log",
    "put.before_replicate": "the node dies between minting a dot and sending the record out",
    "reap.before_commit": "the node dies before it asks all holders to note that its round drops",
    "reap.before_state": "a holder dies between entering a generation and stating what it holds",
    "reap.drop_lost": "an owner is not told what a round has proven unneeded",
    "repair.drop": "a read repair is not sent",
    "replica.answer_later": "a replica answers the puts of one batch with: ask again",
}


@mypyc_attr(allow_interpreted_subclasses=True)
class Faults:
    """Decides whether a fault point fires. This base class is used in production,
    and never fires.
    """

    __slots__ = ()

    def hit(self, name: str) -> bool:
        """Return whether the caller should act out the named fault now."""
        return False

    def crash(self, name: str) -> None:
        """Mark a point at which the simulator may crash the process.

        After a crash, this does not return.
        """


NO_FAULTS: Final = Faults()
