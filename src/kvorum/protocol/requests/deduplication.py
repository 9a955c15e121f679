"""Remembers puts, so that one that arrives again is recognised and not written twice.

A put id is the client's id and a counter of that client. An id is accepted for one retry window
after the put was first sent, and remembered for two, or until the client has *settled* it: each
request names the lowest counter whose answer the client still needs. So whatever is accepted is
also remembered. A client that settles its puts as it goes costs a few entries only.
"""

from collections import OrderedDict
from typing import Final

SWEEP_STEPS: Final = 1000  # clients and puts that one sweep examines at least
SWEEP_SHIFT: Final = 7  # or 1/128 of all, which is more than arrive between two sweeps
SETTLED_AT_ONCE: Final = 1000  # puts of one client forgotten in one call; later calls go on

# What ``recall`` returns besides a put.
SETTLED: Final = object()  # the client has had its answer
PUT_FORWARDED: Final = object()  # this node has forwarded the put to another owner


class _Client:
    """The puts of one client. Most clients have one open at a time, which needs no dictionary."""

    __slots__ = ("added_at", "earlier", "latest", "lowest", "put")

    def __init__(self) -> None:
        self.latest = 0  # counter of the latest put
        self.added_at = 0  # when it was added
        self.put: object | None = None  # the latest put itself, unless settled or too old
        self.lowest = 0  # counters below are settled
        # Counter -> (added at, put), oldest first. An ``OrderedDict`` finds its first entry at
        # once; a plain dictionary would walk past all that was deleted before it.
        self.earlier: OrderedDict[int, tuple[int, object]] = OrderedDict()


class PutIds:
    """The puts of one node that their clients may repeat.

    A client without open puts is kept until its latest put is two windows old, so that a late
    repetition of a settled put is still recognised.
    """

    __slots__ = ("_clients", "_round", "count", "puts_max", "window")

    def __init__(self, window: int, puts_max: int) -> None:
        self.window = window  # microseconds
        self.puts_max = puts_max
        self.count = 0
        self._clients: dict[bytes, _Client] = {}
        self._round: list[bytes] = []  # clients that the sweep has yet to come by

    @property
    def full(self) -> bool:
        """Whether no further put can be remembered."""
        return self.count >= self.puts_max

    def find(self, client: bytes, counter: int) -> object | None:
        """Return the put remembered under this id, or None; forgets nothing."""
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
        """Forget a forwarded put that the owner has refused: repeated, it counts as a new one."""
        known = self._clients.get(client)
        if known is None or self.find(client, counter) is not PUT_FORWARDED:
            return
        if known.latest == counter and known.put is not None:
            known.put = None
        else:
            del known.earlier[counter]
        self.count -= 1

    def recall(self, client: bytes, counter: int, lowest_open: int) -> object | None:
        """Return the put remembered under this id, ``SETTLED``, ``PUT_FORWARDED``, or None.

        First settles the client's puts below ``lowest_open``.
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
        # Puts arrive nearly in the order of their counters; the few others go by their age.
        for _ in range(min(len(puts), SETTLED_AT_ONCE)):
            if next(iter(puts)) >= lowest_open:
                break
            puts.popitem(last=False)
            self.count -= 1

    def sweep(self, now: int) -> None:
        """Forget puts that are older than two windows. Each call does a bounded part of the work.

        It goes client by client. In one queue of all puts, a put that its client never settles
        would keep all later ones.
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
                return  # The next sweep goes on with this client.
            if known.added_at <= limit:
                self.count -= known.put is not None
                del self._clients[client]  # What came before its latest is gone already.
            self._round.pop()
