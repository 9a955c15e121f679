"""Rumours: news about members, tables and users that this node has yet to pass on.

They travel on the messages of gossip (``members/gossip.py``). Each message carries a limited number
of them, those sent least often first. A rumour is sent about ``4 log2 n`` times (suspicions half as
often, and after all others), which reaches every member with high probability. (SWIM, section 4.1;
Demers et al. 1987.)
"""

from typing import Final

import msgspec

from kvorum.model.cluster.member_status import Belief, Members, State
from kvorum.model.tables import TableSettings
from kvorum.model.users import Register
from kvorum.wire.messages.gossip import News

TELL_FACTOR: Final = 4  # a rumour is sent this many times log2 n
BELIEFS_MAX: Final = 8  # rumours in one message

_encode = msgspec.msgpack.Encoder().encode


class _Rumour:
    """A belief, a table's settings, a user or right, that other members may not know yet."""

    __slots__ = ("about", "size")

    def __init__(self, about: Belief | TableSettings | Register) -> None:
        self.about = about
        self.size = len(_encode(about))


class Rumours:
    """The rumours of one node, by how often each has been sent."""

    __slots__ = ("_bytes_max", "_members", "_queue_of", "_queues")

    def __init__(self, members: Members, bytes_max: int) -> None:
        """``bytes_max`` is the room for rumours in one message."""
        self._members = members
        self._bytes_max = bytes_max
        # Queue i holds the rumours that were sent i times, oldest first.
        self._queues: list[dict[int | bytes, _Rumour]] = []
        self._queue_of: dict[int | bytes, int] = {}  # rumour -> number of its queue
        self.on_topology()

    def on_topology(self) -> None:
        """Send rumours more often if the cluster has grown."""
        times = TELL_FACTOR * (len(self._members) + 1).bit_length()
        self._queues += [{} for _ in range(times - len(self._queues))]

    def spread(self, key: int | bytes, about: Belief | TableSettings | Register) -> None:
        """Queue a rumour, in place of an older one about the same subject."""
        if not self._members:
            return
        number = self._queue_of.get(key)
        if number is not None:
            del self._queues[number][key]
        # A suspicion is sent half as often, and after other rumours: if many members are suspected
        # falsely, their refutations must come first.
        start = 0
        if type(about) is Belief and about.state is State.SUSPECT:
            start = len(self._queues) // 2
        self._queues[start][key] = _Rumour(about)
        self._queue_of[key] = start

    def fill(self, news: News, target: int) -> None:
        """Add rumours, those sent least often first, as long as there is room."""
        if not self._queue_of:
            return
        room = self._bytes_max
        addressed = len(news.beliefs)  # beliefs that are there already
        queues = self._queues
        last = len(queues) - 1
        taken: list[tuple[int, int | bytes, _Rumour]] = []
        for number, queue in enumerate(queues):
            for key, rumour in queue.items():
                about = rumour.about
                if rumour.size > room:
                    break
                if type(about) is Belief:
                    if about.member == target and about.by == 0:
                        continue  # The target has announced this itself.
                    if not addressed or about not in news.beliefs[:addressed]:
                        news.beliefs.append(about)
                elif isinstance(about, Register):
                    news.users.append(about)
                else:
                    assert isinstance(about, TableSettings)
                    news.tables.append(about)
                room -= rumour.size
                taken.append((number, key, rumour))
                if len(taken) >= BELIEFS_MAX:
                    break
            else:
                continue
            break
        for number, key, rumour in taken:
            del queues[number][key]
            if number < last:
                queues[number + 1][key] = rumour
                self._queue_of[key] = number + 1
            else:
                del self._queue_of[key]
