"""Remembers recent puts, so that a retried put is recognized and not written twice.

A put id consists of the client's id and a per-client counter. A node accepts an id for one retry
window after the put was first sent. It remembers the id for two windows, or until the client has
*settled* the put: each put carries the lowest counter for which the client still needs a response.
Every put that can still be accepted is therefore also remembered. A client that settles its puts
promptly needs only a few entries.

Other clients, such as HTTP clients that choose their own put ids, leave many entries behind. Beyond
``LIVE_PUTS_MAX``, finished puts and their clients move to archives (``put_archive.py``), and a
lookup moves them back.
"""

from collections import OrderedDict
from itertools import islice
from struct import Struct
from typing import Final

from kvorum.base.thresholds import LIVE_PUTS_MAX, RETRY_WINDOW_MS
from kvorum.protocol.requests.put_archive import Archive, PutCodec

# One periodic sweep for expired puts examines up to this many clients and puts, or 1/128 of all
# remembered puts if that is more. This exceeds the number of puts that arrive between two sweeps,
# so no backlog builds up.
SWEEP_STEPS: Final = 1000
SWEEP_SHIFT: Final = 7
# Puts are forgotten once their client confirms that it has received the responses. One call forgets
# at most this many puts, and later calls forget the rest.
SETTLED_PER_CALL_MAX: Final = 1000
# After this many additions, up to ``ARCHIVE_STEPS`` clients and puts are examined for archiving.
ARCHIVE_INTERVAL: Final = 16
ARCHIVE_STEPS: Final = 64
# A client that settles its puts has this long to settle a put before the put is archived.
SETTLE_WAIT_US: Final = 1_000_000

_counter: Final = Struct("<Q")
_client_state: Final = Struct("<QQQ")

# Values that ``recall`` can return instead of a put.
SETTLED: Final = object()  # The client has already received the response to the put.
PUT_FORWARDED: Final = object()  # This node has forwarded the put to another owner.


class _ClientPuts:
    """The remembered puts of one client.

    The latest put is stored outside the dictionary, because most clients have only one open put.
    """

    __slots__ = (
        "added_at",
        "archived_first",
        "archived_last",
        "earlier",
        "latest",
        "lowest",
        "put",
    )

    def __init__(self) -> None:
        self.latest = 0  # The sequence number that the client gave its latest put.
        self.added_at = 0  # The time at which the latest put was added.
        # The client's latest put, or None if the client has confirmed receiving the response or if
        # the put is too old to be retried.
        self.put: object | None = None
        # The lowest sequence number for which the client still needs a response. Puts with lower
        # numbers are forgotten.
        self.lowest = 0
        # The puts before the latest one, oldest first, as a map from sequence number to (time
        # added, put). An ``OrderedDict`` finds its first entry in constant time, whereas a plain
        # dictionary would have to skip all deleted entries.
        self.earlier: OrderedDict[int, tuple[int, object]] = OrderedDict()
        # The range of sequence numbers that contains the client's archived puts. The last number is
        # 0 if none is known.
        self.archived_first = 0
        self.archived_last = 0


class PutIds:
    """Remembers the puts that clients can still retry on this node.

    A client that has received all its responses is still remembered for twice the retry window, so
    that a delayed duplicate of one of its puts is recognized.
    """

    __slots__ = (
        "_additions",
        "_archive_queue",
        "_archived_client_count",
        "_archived_clients",
        "_archived_count",
        "_archived_puts",
        "_clients",
        "_unswept_clients",
        "codec",
        "count",
        "puts_max",
        "window_us",
    )

    def __init__(self, window_us: int, puts_max: int) -> None:
        self.window_us = window_us
        self.puts_max = puts_max
        self.count = 0
        self._clients: dict[bytes, _ClientPuts] = {}
        # The clients that the current pass of the sweep has not visited yet.
        self._unswept_clients: list[bytes] = []
        # The codec with which puts are archived. While it is None, no put is archived.
        self.codec: PutCodec | None = None
        self._archived_puts = Archive()
        self._archived_count = 0
        self._archived_clients = Archive()
        self._archived_client_count = 0
        # The clients that the current pass of archiving has not visited yet.
        self._archive_queue: list[bytes] = []
        self._additions = 0

    @property
    def full(self) -> bool:
        """Whether the limit on remembered puts has been reached."""
        return self.count >= self.puts_max

    def find(self, client: bytes, counter: int) -> object | None:
        """Return the put with this id, or None. Unlike ``recall``, this forgets no puts."""
        self._restore(client, counter)
        client_puts = self._clients.get(client)
        if client_puts is None:
            return None
        if client_puts.put is not None and client_puts.latest == counter:
            return client_puts.put
        entry = client_puts.earlier.get(counter)
        return None if entry is None else entry[1]

    def add(self, client: bytes, counter: int, put: object, now: int) -> None:
        """Remember ``put`` under this id."""
        client_puts = self._clients.get(client)
        if client_puts is None:
            client_puts = self._restore_client(client) or self._new_client(client, now)
            self._additions += 1
        elif client_puts.put is not None:
            self._additions += 1
            client_puts.earlier[client_puts.latest] = (client_puts.added_at, client_puts.put)
        client_puts.latest = counter
        client_puts.added_at = now
        client_puts.put = put
        self.count += 1
        if self._additions >= ARCHIVE_INTERVAL:
            self._additions = 0
            self._archive_some(now)

    def _new_client(self, client: bytes, added_at: int) -> _ClientPuts:
        client_puts = self._clients[client] = _ClientPuts()
        client_puts.added_at = added_at
        return client_puts

    def forget_forwarded(self, client: bytes, counter: int) -> None:
        """Forget a forwarded put that the owner refused, so that a retry is treated as new."""
        if self.find(client, counter) is not PUT_FORWARDED:
            return
        client_puts = self._clients[client]
        if client_puts.latest == counter and client_puts.put is not None:
            client_puts.put = None
        else:
            del client_puts.earlier[counter]
        self.count -= 1

    def recall(self, client: bytes, counter: int, lowest_open: int) -> object | None:
        """Return the put with this id, ``SETTLED``, ``PUT_FORWARDED``, or None if it is unknown.

        First forget the client's puts with counters below ``lowest_open``, because the client needs
        no more responses to them.
        """
        if self._archived_count or self._archived_client_count:
            self._restore(client, counter)
            self._settle_archived(client, lowest_open)
        client_puts = self._clients.get(client)
        if client_puts is None:
            return None
        if lowest_open > client_puts.lowest:
            client_puts.lowest = lowest_open
            if client_puts.latest < lowest_open and client_puts.put is not None:
                client_puts.put = None
                self.count -= 1
        if client_puts.latest == counter and client_puts.put is not None:
            return client_puts.put
        if client_puts.earlier:
            self._settle_earlier(client_puts.earlier, client_puts.lowest)
            entry = client_puts.earlier.get(counter)
            if entry is not None and counter >= client_puts.lowest:
                return entry[1]
        return SETTLED if counter < client_puts.lowest else None

    def _settle_earlier(self, puts: OrderedDict[int, tuple[int, object]], lowest_open: int) -> None:
        # Look for confirmed puts only at the front of the dictionary, because puts arrive almost in
        # the order of their sequence numbers. The periodic sweep removes the few that arrived out
        # of order.
        for _ in range(min(len(puts), SETTLED_PER_CALL_MAX)):
            if next(iter(puts)) >= lowest_open:
                break
            puts.popitem(last=False)
            self.count -= 1

    def sweep(self, now: int) -> None:
        """Forget puts that are older than twice the retry window.

        Each call does a bounded amount of work. The sweep proceeds client by client. With a single
        queue of all puts, one put whose client never confirms the response would delay the removal
        of all later puts.
        """
        limit = now - 2 * self.window_us
        self._sweep_archives(limit)
        if not self._unswept_clients:
            self._unswept_clients = list(self._clients)
        steps = 0
        steps_max = max(SWEEP_STEPS, self.count >> SWEEP_SHIFT)
        while self._unswept_clients and steps < steps_max:
            client = self._unswept_clients[-1]
            client_puts = self._clients.get(client)
            steps += 1
            if client_puts is None:  # The client has been archived.
                self._unswept_clients.pop()
                continue
            puts = client_puts.earlier
            while puts and steps < steps_max:
                if puts[next(iter(puts))][0] > limit:
                    break
                puts.popitem(last=False)
                self.count -= 1
                steps += 1
            if puts and steps >= steps_max:
                return  # The next sweep continues with this client.
            if client_puts.added_at <= limit:
                RETRY_WINDOW_MS.note()
                self.count -= client_puts.put is not None
                # The client's latest put has expired. Its earlier puts are older and have already
                # been removed, so forget the client.
                del self._clients[client]
            self._unswept_clients.pop()

    # Archiving.

    def _archive_some(self, now: int) -> None:
        """Archive a bounded number of puts and clients, if too many are objects."""
        steps = ARCHIVE_STEPS
        while steps > 0 and LIVE_PUTS_MAX.is_exceeded_by(
            max(self.count - self._archived_count, len(self._clients))
        ):
            if not self._archive_queue:
                self._archive_queue = list(self._clients)
                self._archive_queue.reverse()
            client = self._archive_queue[-1]
            client_puts = self._clients.get(client)
            archived = 0 if client_puts is None else self._archive(client, client_puts, now, steps)
            if archived < steps:
                self._archive_queue.pop()
                if not self._archive_queue:
                    return
            steps -= archived + 1

    def _archive(self, client: bytes, client_puts: _ClientPuts, now: int, most: int) -> int:
        """Archive a client's oldest puts, and the client if none is left. Return their number."""
        limit = now - SETTLE_WAIT_US if client_puts.lowest else now
        earlier = client_puts.earlier
        archived: list[int] = []
        for counter in islice(earlier, most):
            added_at, put = earlier[counter]
            if added_at > limit:
                break
            if self._archive_put(client, counter, added_at, put):
                archived.append(counter)
        for counter in archived:
            del earlier[counter]
        added_at = client_puts.added_at
        if earlier or added_at > limit:
            return len(archived)
        if client_puts.put is None or self._archive_put(
            client, client_puts.latest, added_at, client_puts.put
        ):
            state = _client_state.pack(
                client_puts.lowest, client_puts.archived_first, client_puts.archived_last
            )
            if self._archived_clients.add(client, added_at, state):
                self._archived_client_count += 1
            del self._clients[client]
        return len(archived)

    def _archive_put(self, client: bytes, counter: int, added_at: int, put: object) -> bool:
        encoded = None if self.codec is None else self.codec.encode(put, added_at)
        if encoded is None:
            return False
        if self._archived_puts.add(client + _counter.pack(counter), added_at, encoded):
            self._archived_count += 1
        else:
            self.count -= 1  # The put has replaced an expired put with the same id.
        client_puts = self._clients[client]
        if not client_puts.archived_last or counter < client_puts.archived_first:
            client_puts.archived_first = counter
        client_puts.archived_last = max(client_puts.archived_last, counter)
        return True

    def _restore_client(self, client: bytes) -> _ClientPuts | None:
        entry = self._archived_clients.take(client) if self._archived_client_count else None
        if entry is None:
            return None
        self._archived_client_count -= 1
        puts = self._new_client(client, entry[0])
        puts.lowest, puts.archived_first, puts.archived_last = _client_state.unpack(entry[1])
        self._additions += 1
        return puts

    def _restore(self, client: bytes, counter: int) -> None:
        """Move a client and one of its puts out of the archives, if they are there."""
        client_puts = self._clients.get(client) or self._restore_client(client)
        if client_puts is None or counter > client_puts.archived_last:
            return
        entry = self._archived_puts.take(client + _counter.pack(counter))
        if entry is not None:
            assert self.codec is not None
            self._archived_count -= 1
            client_puts.earlier[counter] = (entry[0], self.codec.decode(entry[1]))
            self._additions += 1

    def _settle_archived(self, client: bytes, lowest_open: int) -> None:
        client_puts = self._clients.get(client)
        if client_puts is None or not client_puts.archived_last:
            return
        first = client_puts.archived_first
        end = min(lowest_open, client_puts.archived_last + 1, first + ARCHIVE_STEPS)
        for counter in range(first, end):
            if self._archived_puts.take(client + _counter.pack(counter)) is not None:
                self._archived_count -= 1
                self.count -= 1
        client_puts.archived_first = max(first, end)
        if end > client_puts.archived_last:
            client_puts.archived_last = 0

    def _sweep_archives(self, limit: int) -> None:
        archived = max(self._archived_count, self._archived_client_count)
        if not archived:
            return
        most = max(SWEEP_STEPS, archived >> SWEEP_SHIFT)
        self._archived_client_count -= self._archived_clients.sweep(limit, most)
        removed = self._archived_puts.sweep(limit, most)
        self._archived_count -= removed
        self.count -= removed
        assert self.codec is not None
        self.codec.expire(limit)
