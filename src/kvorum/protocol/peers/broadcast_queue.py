"""The gossip broadcast queue: updates about members, tables and users that are still spreading.

Updates are piggybacked on gossip messages (``members/gossip.py``). Each message carries a limited
number of them, starting with those that have been sent least often. An update is sent about ``4
log2 n`` times, which reaches every member with high probability. Suspicions are sent half as often,
and after all other updates. See SWIM, section 4.1, and Demers et al. 1987.
"""

from typing import Final

import msgspec

from kvorum.model.cluster.member_status import MemberState, MemberStatus, MemberStatusTable
from kvorum.model.tables import TableSettings, encodable
from kvorum.model.users import AclRegister
from kvorum.wire.messages.gossip import GossipPayload

# Each update is sent ``RETRANSMIT_FACTOR * log2(n)`` times, where n is the number of members.
RETRANSMIT_FACTOR: Final = 4
UPDATES_PER_MESSAGE_MAX: Final = 8  # Maximum number of updates in one message.

_encode = msgspec.msgpack.Encoder().encode


class _Broadcast:
    """A member state, table definition or user change that has not finished spreading."""

    def __init__(self, about: MemberStatus | TableSettings | AclRegister) -> None:
        self.update = about
        self.size = len(_encode(encodable(about) if isinstance(about, TableSettings) else about))


class BroadcastQueue:
    """The pending gossip updates of one node, ordered by how often each has been sent."""

    def __init__(self, members: MemberStatusTable, bytes_max: int) -> None:
        """Create an empty queue. The updates in one message may take up to ``bytes_max`` bytes."""
        self._members = members
        self._bytes_max = bytes_max
        # Queue i holds the updates that have been sent i times, oldest first.
        self._queues: list[dict[int | bytes, _Broadcast]] = []
        # The index of the queue that holds each update.
        self._queue_of: dict[int | bytes, int] = {}
        self.on_topology()

    def on_topology(self) -> None:
        """Raise the number of retransmissions if the cluster has grown."""
        times = RETRANSMIT_FACTOR * (len(self._members) + 1).bit_length()
        self._queues += [{} for _ in range(times - len(self._queues))]

    def enqueue(self, key: int | bytes, update: MemberStatus | TableSettings | AclRegister) -> None:
        """Queue an update. It replaces any older update with the same key."""
        if not self._members:
            return
        queue_index = self._queue_of.get(key)
        if queue_index is not None:
            del self._queues[queue_index][key]
        broadcast = _Broadcast(update)
        if isinstance(update, TableSettings) and broadcast.size > self._bytes_max:
            # A table with many options would block the queue. Members fetch it when they see that
            # the hash of the tables differs.
            self._queue_of.pop(key, None)
            return
        # An update that reports a member as suspected of failure is sent half as often as other
        # updates, and after them. A wrongly suspected member's denial then spreads faster than the
        # suspicion.
        start = 0
        if type(update) is MemberStatus and update.state is MemberState.SUSPECT:
            start = len(self._queues) // 2
        self._queues[start][key] = broadcast
        self._queue_of[key] = start

    def piggyback(self, news: GossipPayload, target: int) -> None:
        """Fill an outgoing message with updates, starting with those that were sent least often."""
        if not self._queue_of:
            return
        bytes_left = self._bytes_max
        # Number of member states that the caller has already put into the message.
        preexisting = len(news.statuses)
        queues = self._queues
        last = len(queues) - 1
        taken: list[tuple[int, int | bytes, _Broadcast]] = []
        for queue_index, queue in enumerate(queues):
            for key, broadcast in queue.items():
                update = broadcast.update
                if broadcast.size > bytes_left:
                    break
                if type(update) is MemberStatus:
                    if update.member == target and update.by == 0:
                        continue  # Do not send a member's own announcement back to that member.
                    if not preexisting or update not in news.statuses[:preexisting]:
                        news.statuses.append(update)
                elif isinstance(update, AclRegister):
                    news.users.append(update)
                else:
                    assert isinstance(update, TableSettings)
                    news.tables.append(update)
                bytes_left -= broadcast.size
                taken.append((queue_index, key, broadcast))
                if len(taken) >= UPDATES_PER_MESSAGE_MAX:
                    break
            else:
                continue
            break
        for queue_index, key, broadcast in taken:
            del queues[queue_index][key]
            if queue_index < last:
                queues[queue_index + 1][key] = broadcast
                self._queue_of[key] = queue_index + 1
            else:
                del self._queue_of[key]
