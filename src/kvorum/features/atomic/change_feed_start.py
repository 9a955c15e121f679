"""Finds the position at which a new consumer of a change feed starts.

No single replica can tell, because it may lag behind its leader, or lack the older entries. All
owners are therefore asked.

- ``OLDEST`` is the lowest position that any owner reports. An owner that has recently started in
  the middle of the log is *uncertain*. If only such owners respond, the others are awaited.
- ``NOW`` is the leader's commit index. Asking all leaders would start an election in every idle
  partition, so the highest applied index is used if a majority of the owners has applied all its
  entries. That majority includes an owner of every acknowledged write.

The position in an empty log is 0, which is also valid in the new log that a failover creates. So
that the consumer notices a failover, at least one log is created before the consumer starts.
"""

from collections import defaultdict, deque
from collections.abc import Callable
from functools import partial
from typing import Final

from kvorum.features.atomic.raft.entry import log_key, parse_log_key
from kvorum.model.quorum import Resolution
from kvorum.model.records.record import Value
from kvorum.protocol.core import Core
from kvorum.protocol.internal_errors import OpenRequest
from kvorum.protocol.requests.local_get import LocalChannel
from kvorum.wire.client_frames import (
    DEFAULT,
    GET_OK_HEAD_BYTES,
    LEADER_SCAN,
    get_frame,
    unpack_get_ok,
)
from kvorum.wire.framing import GET_OK, LENGTH_BYTES
from kvorum.wire.messages.changes import NOW, OLDEST, ChangesAnswer
from kvorum.wire.scan_result import decode_scan_result

UNREACHABLE_INDEX: Final = 1 << 62  # An index that no log ever reaches.
LEADERS_AT_ONCE: Final = 128


def ask_leader(
    core: Core, table_id: bytes, partition: int, start: int, on_result: Callable[[int | None], None]
) -> None:
    """Ask a partition's leader for the index that ``NOW`` or ``OLDEST`` stands for in its log.

    ``on_result`` is called after this function has returned, with None if no leader has responded.
    """

    def on_response(payload: bytes) -> None:
        index = None
        if payload[0] == GET_OK:
            _, _, _, _, _, replicas, context = unpack_get_ok(payload, 0)
            value = Value(payload[GET_OK_HEAD_BYTES + 2 * replicas + context :])
            index = parse_log_key(decode_scan_result(value.data).start)[1] - 1
        core.timers.at(core.env.now, partial(on_result, index))

    low = log_key(partition, UNREACHABLE_INDEX if start == NOW else 1)
    high = log_key(partition, UNREACHABLE_INDEX + 1)
    frame = get_frame(0, LEADER_SCAN, table_id, low, high, 0, DEFAULT)
    core.kinds[Resolution.ATOMIC].on_request(LocalChannel(on_response), frame[LENGTH_BYTES:])


def _position_before(response: ChangesAnswer) -> list[int]:
    """Return the position just before the changes in a response."""
    position = response.position[:]
    changes = list(zip(response.changes, response.details, strict=True))
    for (partition, *_), (index, _) in reversed(changes):
        position[partition] = index - 1
    return position


class StartSearch:
    """One attempt to replace ``NOW`` and ``OLDEST`` in a position by log indexes.

    The position is changed in place. Partitions with too few responses stay as they are.
    """

    def __init__(
        self,
        core: Core,
        request: OpenRequest,
        table_id: bytes,
        position: list[int],
        on_done: Callable[[], None],
    ) -> None:
        self._core = core
        self._request = request
        self._table_id = table_id
        self._position = position
        self._on_done = on_done
        # The owners of each partition whose index is sought.
        self._owners = {
            partition: core.ring.owners(partition)
            for partition, index in enumerate(position)
            if index < 0
        }
        # The same partitions by owner, for the queries.
        self.asked: defaultdict[int, list[int]] = defaultdict(list)
        for partition, owners in self._owners.items():
            for owner in owners:
                self.asked[owner].append(partition)
        self._for_leaders: deque[int] = deque()  # The partitions whose leaders must be asked.
        self._awaited = 0

    def on_responses(self, responses: dict[int, ChangesAnswer]) -> None:
        """Evaluate the responses of the owners, by member."""
        position, first = self._position, min(self._owners)
        first_start = position[first]
        reports = {
            member: (_position_before(response), set(response.uncertain))
            for member, response in responses.items()
        }
        for partition, owners in self._owners.items():
            indexes, certain = [], []
            for owner in owners:
                if owner in reports:
                    reported, uncertain = reports[owner]
                    if (index := reported[partition]) >= 0:
                        indexes.append(index)
                        if partition not in uncertain:
                            certain.append(index)
            if position[partition] == OLDEST:
                stored = [index for index in indexes if index]
                if any(certain) or len(indexes) == len(owners) or (indexes and not stored):
                    position[partition] = min(stored, default=0)
            elif 2 * len(certain) > len(owners):
                position[partition] = max(certain)
            elif indexes:
                self._for_leaders.append(partition)
        if not any(position):
            position[first] = first_start
            self._for_leaders.append(first)
        self._ask_leaders()

    def _ask_leaders(self) -> None:
        while self._for_leaders and self._awaited < LEADERS_AT_ONCE and self._request.is_awaited:
            partition = self._for_leaders.popleft()
            self._awaited += 1
            on_result = partial(self._on_leader_response, partition)
            ask_leader(self._core, self._table_id, partition, self._position[partition], on_result)
        if not self._awaited:
            self._on_done()

    def _on_leader_response(self, partition: int, index: int | None) -> None:
        self._awaited -= 1
        if index is not None:
            self._position[partition] = index
        with self._request:
            self._ask_leaders()
