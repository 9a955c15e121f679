"""Remembers recent puts, so that a retried put is recognized and not written twice.

A put id consists of the client's id and a per-client counter. A node accepts an id for one retry
window after the put was first sent. It remembers the id for two windows, or until the client has
*settled* the put: each put carries the lowest counter for which the client still needs a response.
Every put that can still be accepted is therefore also remembered. A client that settles its puts
promptly needs only a few entries.
"""

from collections import OrderedDict
from typing import Final

# One periodic sweep for expired puts examines up to this many clients and puts, or 1/128 of all
# remembered puts if that is more. This exceeds the number of puts that arrive between two sweeps,
# so no backlog builds up.
SWEEP_STEPS: Final = 1000
SWEEP_SHIFT: Final = 7
# Puts are forgotten once their client confirms that it has received the responses. One call forgets
# at most this many puts, and later calls forget the rest.
SETTLED_PER_CALL_MAX: Final = 1000

# Values that ``recall`` can return instead of a put.
SETTLED: Final = object()  # The client has already received the response to the put.
PUT_FORWARDED: Final = object()  # This node has forwarded the put to another owner.


class _ClientPuts:
    """The remembered puts of one client.

    The latest put is stored outside the dictionary, because most clients have only one open put.
    """

    __slots__ = ("added_at", "earlier", "latest", "lowest", "put")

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


class PutIds:
    """Remembers the puts that clients can still retry on this node.

    A client that has received all its responses is still remembered for twice the retry window, so
    that a delayed duplicate of one of its puts is recognized.
    """

    __slots__ = ("_clients", "_unswept_clients", "count", "puts_max", "window_us")

    def __init__(self, window_us: int, puts_max: int) -> None:
        self.window_us = window_us
        self.puts_max = puts_max
        self.count = 0
        self._clients: dict[bytes, _ClientPuts] = {}
        # The clients that the current pass of the sweep has not visited yet.
        self._unswept_clients: list[bytes] = []

    @property
    def full(self) -> bool:
        """Whether the limit on remembered puts has been reached."""
        return self.count >= self.puts_max

    def find(self, client: bytes, counter: int) -> object | None:
        """Return the put with this id, or None. Unlike ``recall``, this forgets no puts."""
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
            client_puts = self._clients[client] = _ClientPuts()
        elif client_puts.put is not None:
            client_puts.earlier[client_puts.latest] = (client_puts.added_at, client_puts.put)
        client_puts.latest = counter
        client_puts.added_at = now
        client_puts.put = put
        self.count += 1

    def forget_forwarded(self, client: bytes, counter: int) -> None:
        """Forget a forwarded put that the owner refused, so that a retry is treated as new."""
        client_puts = self._clients.get(client)
        if client_puts is None or self.find(client, counter) is not PUT_FORWARDED:
            return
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
        if not self._unswept_clients:
            self._unswept_clients = list(self._clients)
        steps = 0
        steps_max = max(SWEEP_STEPS, self.count >> SWEEP_SHIFT)
        while self._unswept_clients and steps < steps_max:
            client = self._unswept_clients[-1]
            client_puts = self._clients[client]
            puts = client_puts.earlier
            steps += 1
            while puts and steps < steps_max:
                if puts[next(iter(puts))][0] > limit:
                    break
                puts.popitem(last=False)
                self.count -= 1
                steps += 1
            if puts and steps >= steps_max:
                return  # The next sweep continues with this client.
            if client_puts.added_at <= limit:
                self.count -= client_puts.put is not None
                # The client's latest put has expired. Its earlier puts are older and have already
                # been removed, so forget the client.
                del self._clients[client]
            self._unswept_clients.pop()
