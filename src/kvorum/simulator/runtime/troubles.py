"""Records the periods in which a node or a network path was not healthy.

``checks/availability/`` decides from these periods whether a call was allowed to fail.
"""

from enum import Enum, auto
from typing import Final, NamedTuple

ONGOING: Final = 1 << 62
# A delivery or a sync counts as late if it takes this long, which is a tenth of the time after
# which a node treats a peer as down.
LATE_US: Final = 50_000


class Trouble(Enum):
    """What is wrong with a node or a path."""

    # The node has no process, or its process is paused or shutting down.
    DOWN = auto()
    BAD_DISK = auto()  # A fault makes the disk refuse writes or syncs.
    FULL_DISK = auto()  # The data has nearly filled a disk of limited size.
    # The node has lost data, or has never had any, and has not caught up yet.
    NO_DATA = auto()
    DAMAGED = auto()  # A fault has damaged the files that the node uses.
    WRONG_CLOCK = auto()
    # The write buffer, or the table of remembered puts, has reached its limit.
    AT_LIMIT = auto()
    LATE_SYNC = auto()
    # A fault point has made the node fail or postpone a step of a request.
    GLITCH = auto()

    # The path is blocked, or data waits for a retransmission after it was blocked.
    CUT = auto()
    RESET = auto()
    LATE_DELIVERY = auto()


class Period(NamedTuple):
    trouble: Trouble
    began: int
    ended: int  # ``ONGOING`` until the trouble has ended.

    @property
    def changed_at(self) -> int:
        return self.began if self.ended == ONGOING else self.ended


class TroubleLog:
    """The troubles of one node or path."""

    def __init__(self) -> None:
        self.periods: list[Period] = []
        self._latest: dict[Trouble, int] = {}  # The index of the latest period of each trouble.

    def has(self, trouble: Trouble) -> bool:
        index = self._latest.get(trouble)
        return index is not None and self.periods[index].ended == ONGOING

    def set(self, trouble: Trouble, is_present: bool, now: int) -> None:
        """Begin or end a trouble whose end is not known in advance."""
        if is_present and not self.has(trouble):
            self._latest[trouble] = len(self.periods)
            self.periods.append(Period(trouble, now, ONGOING))
        elif not is_present and self.has(trouble):
            index = self._latest[trouble]
            self.periods[index] = self.periods[index]._replace(ended=now)

    def note(self, trouble: Trouble, began: int, ended: int) -> None:
        """Record a trouble whose end is known. Overlapping periods become one."""
        index = self._latest.get(trouble)
        if index is not None and began <= (latest := self.periods[index]).ended:
            self.periods[index] = latest._replace(ended=max(ended, latest.ended))
        else:
            self._latest[trouble] = len(self.periods)
            self.periods.append(Period(trouble, began, ended))
