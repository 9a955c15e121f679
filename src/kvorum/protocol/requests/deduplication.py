"""Remembers recent puts, so that a retried put is recognized and not written twice.

A put id consists of the client's id and a per-client counter. A node accepts an id for one retry
window after the put was first sent. It remembers the id for two windows, or until the client has
*settled* the put: each put carries the lowest counter for which the client still needs a response.
Every put that can still be accepted is therefore also remembered. A client that settles its puts
promptly needs only a few entries.
"""

from collections import OrderedDict
from typing import Final

# One sweep examines up to this many clients and puts, or 1/128 of all puts if that is more. That
# fraction exceeds the number of puts that arrive between two sweeps.
SWEEP_STEPS: Final = 1000
SWEEP_SHIFT: Final = 7
# Maximum number of a client's settled puts that one call removes. Later calls remove the rest.
SETTLED_AT_ONCE: Final = 1000

# Values that ``recall`` can return instead of a put.
SETTLED: Final = object()  # The client has already received the response.
PUT_FORWARDED: Final = object()  # This node has forwarded the put to another owner.


class _Client:
    """The remembered puts of one client.

    The latest put is stored outside the dictionary, because most clients have only one open put.
    """

    __slots__ = ("added_at", "earlier", "latest", "lowest", "put")

    def __init__(self) -> None:
        self.latest = 0  # The counter of the latest put.
        self.added_at = 0  # The time at which the latest put was added.
        self.put: object | None = None  # The latest put, or None if it is settled or has expired.
        self.lowest = 0  # All puts with lower counters are settled.
        # Maps counters to (time added, put), oldest first. An ``OrderedDict`` finds its first entry
        # in constant time, whereas a plain dictionary would have to skip all deleted entries.
        self.earlier: OrderedDict[int, tuple[int, object]] = OrderedDict()


class PutIds:
    """The puts that clients may still retry on this node.

    A client without open puts is kept until its latest put is two windows old, so that a delayed
    duplicate of a settled put is still recognized.
    """

    __slots__ = ("_clients", "_round", "count", "puts_max", "window")

    def __init__(self, window: int, puts_max: int) -> None:
        self.window = window
        self.puts_max = puts_max
        self.count = 0
        self._clients: dict[bytes, _Client] = {}
        # The clients that the current pass of the sweep has not visited yet.
        self._round: list[bytes] = []

    @property
    def full(self) -> bool:
        """Whether the limit on remembered puts has been reached."""
        return self.count >= self.puts_max

    def find(self, client: bytes, counter: int) -> object | None:
        """Return the put with this id, or None. Unlike ``recall``, this settles nothing."""
        known = self._clients.get(client)
        if known is None:
            return None
        if known.put is not None and known.latest == counter:
            return known.put
        found = known.earlier.get(counter)
        return None if found is None else found[1]

    def add(self, client: bytes, counter: int, put: object, now: int) -> None:
        """Remember ``put`` under this id."""
        known = self._clients.get(client)
        if known is None:
            known = self._clients[client] = _Client()
        elif known.put is not None:
            known.earlier[known.latest] = (known.added_at, known.put)
        known.latest = counter
        known.added_at = now
        known.put = put
        self.count += 1

    def take_back(self, client: bytes, counter: int) -> None:
        """Forget a forwarded put that the owner refused, so that a retry is treated as new."""
        known = self._clients.get(client)
        if known is None or self.find(client, counter) is not PUT_FORWARDED:
            return
        if known.latest == counter and known.put is not None:
            known.put = None
        else:
            del known.earlier[counter]
        self.count -= 1

    def recall(self, client: bytes, counter: int, lowest_open: int) -> object | None:
        """Return the put with this id, ``SETTLED``, ``PUT_FORWARDED``, or None if it is unknown.

        The client's puts with counters below ``lowest_open`` are settled first.
        """
        known = self._clients.get(client)
        if known is None:
            return None
        if lowest_open > known.lowest:
            known.lowest = lowest_open
            if known.latest < lowest_open and known.put is not None:
                known.put = None
                self.count -= 1
        if known.latest == counter and known.put is not None:
            return known.put
        if known.earlier:
            self._settle_earlier(known.earlier, known.lowest)
            found = known.earlier.get(counter)
            if found is not None and counter >= known.lowest:
                return found[1]
        return SETTLED if counter < known.lowest else None

    def _settle_earlier(self, puts: OrderedDict[int, tuple[int, object]], lowest_open: int) -> None:
        # Puts arrive almost in counter order. The sweep eventually removes the few that do not.
        for _ in range(min(len(puts), SETTLED_AT_ONCE)):
            if next(iter(puts)) >= lowest_open:
                break
            puts.popitem(last=False)
            self.count -= 1

    def sweep(self, now: int) -> None:
        """Forget puts that are older than two windows. Each call does a bounded amount of work.

        The sweep proceeds client by client. With a single queue of all puts, one put that is never
        settled would prevent the removal of all later puts.
        """
        limit = now - 2 * self.window
        if not self._round:
            self._round = list(self._clients)
        steps = 0
        most = max(SWEEP_STEPS, self.count >> SWEEP_SHIFT)
        while self._round and steps < most:
            client = self._round[-1]
            known = self._clients[client]
            puts = known.earlier
            steps += 1
            while puts and steps < most:
                if puts[next(iter(puts))][0] > limit:
                    break
                puts.popitem(last=False)
                self.count -= 1
                steps += 1
            if puts and steps >= most:
                return  # The next sweep continues with this client.
            if known.added_at <= limit:
                self.count -= known.put is not None
                # The client's earlier puts are older, so they have already been removed.
                del self._clients[client]
            self._round.pop()
