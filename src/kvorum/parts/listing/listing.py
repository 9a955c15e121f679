"""Lists the keys of a table, page by page, in the order of the ring.

Each part of the ring is read from one of its owners, this node if it is one. So a listing shows
what single replicas hold, not the result of a quorum. Partitions that this node does not serve are
read from other owners, and so are, if possible, those in which it may lack acknowledged writes. A
page ends when it is full, or when many records were read for it, so that the client sees progress.

Reading is background work and shares its budget.

Nothing is kept between two pages: a restore, and tables that are dropped or moved, show in the next
one. No clock has a say.
"""

from collections import deque
from collections.abc import Mapping
from functools import partial
from typing import Final

from kvorum.errors import BadRequest, Overloaded
from kvorum.model.copy import partition_key_of, record_offset
from kvorum.model.hashing import SORT_KEY_OFFSET, SPACE_HINTS, SPACE_RECORDS
from kvorum.model.record import holds_value
from kvorum.protocol.background import RECORD_READ, Task
from kvorum.protocol.copies.table_walk import TableWalk
from kvorum.protocol.copies.walk import ROWS_MAX
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientPort, first_number
from kvorum.protocol.part import FromMember, NodePart
from kvorum.protocol.questions import Question, readers
from kvorum.storage.engine import EngineFailed
from kvorum.wire.codec import encode
from kvorum.wire.messages import Message
from kvorum.wire.messages.listing import KeyPair, KeysAnswer, KeysQuery, LocalKeys, LocalKeysAnswer

PAGE_KEYS_MAX: Final = 1000
PAGE_BYTES_MAX: Final = 256 << 10  # keys on one page
EXAMINED_MAX: Final = 4096  # records, about, that one owner reads for one page
PATIENCE: Final = 3_000_000  # for an owner's answer
LISTINGS_MAX: Final = 64  # of clients, and as many of other members, at a time


class _Scan:
    """The scan of one range in this node's records, for another member or for a page of its own."""

    __slots__ = ("examined", "keys", "member", "query", "size", "walk")

    def __init__(self, member: int, query: LocalKeys, walk: TableWalk) -> None:
        self.member = member  # who asks
        self.query = query
        self.walk = walk
        self.keys: list[KeyPair] = []
        self.size = 0
        self.examined = 0

    @property
    def done(self) -> bool:
        return (
            self.walk.done
            or len(self.keys) >= self.query.limit
            or self.size > PAGE_BYTES_MAX
            or self.examined >= EXAMINED_MAX
        )


class _Page:
    """One query of a client, until its page is complete."""

    __slots__ = ("client", "end", "keys", "query", "size", "start", "tried")

    def __init__(self, client: ClientPort, query: KeysQuery) -> None:
        self.client = client
        self.query = query
        self.keys: list[KeyPair] = []
        self.size = 0
        self.start = query.start or SPACE_RECORDS
        self.end = b""  # of the range that the present owner is asked for
        self.tried: dict[int, None] = {}  # owners already asked for this range


class Listing(Task, NodePart):
    """All listings under way on this node, for its clients and for other members."""

    __slots__ = ("_asked", "_core", "_number", "_scans", "open")

    def __init__(self, core: Core) -> None:
        self._core = core
        self._number = first_number(core.env)
        self._asked: dict[int, _Page] = {}  # number of a query to an owner -> its page
        self._scans: deque[_Scan] = deque()
        self.open = 0  # pages of clients

    def questions(self) -> Mapping[type[Message], Question]:
        return {KeysQuery: Question(self.on_query, readers, is_counted=True)}

    def messages(self) -> Mapping[type[Message], FromMember]:
        return {LocalKeys: self.on_local_keys, LocalKeysAnswer: self.on_local_answer}

    # Requests of clients.

    def on_query(self, client: ClientPort, query: KeysQuery) -> None:
        """Start a page."""
        self._core.tables.live(query.table_id)
        if not 1 <= query.limit <= PAGE_KEYS_MAX:
            raise BadRequest(f"limit {query.limit}: must lie between 1 and {PAGE_KEYS_MAX}")
        if query.start and not SPACE_RECORDS < query.start < SPACE_HINTS:
            raise BadRequest("start: must be where an earlier page ended, or empty")
        if self.open >= LISTINGS_MAX:
            raise Overloaded(f"{self.open} listings are under way here, which is the limit")
        self.open += 1
        self._go_on(_Page(client, query))

    def _go_on(self, page: _Page) -> None:
        """Ask an owner for the next range, or another owner if the last one failed."""
        core = self._core
        if page.client.closed:
            self.open -= 1
            return
        partition = core.ring.partition_of_engine_key(page.start.ljust(3, b"\0"))
        owners = core.ring.owners(partition)
        mine_last = bool(core.partitions.behind[partition])
        order = sorted(owners, key=lambda owner: (owner == core.me) is mine_last)
        for owner in order:
            if owner not in page.tried and (
                owner != core.me or core.partitions.owned[partition] >= 0
            ):
                page.tried[owner] = None
                page.end = self._range_end(partition, owner)
                if self._ask_for_page(page, owner):
                    return
        self._finish(page, page.start, f"no owner of partition {partition} answers")

    def _range_end(self, partition: int, owner: int) -> bytes:
        """Return the end of the longest range from ``partition`` on that ``owner`` can list."""
        core = self._core
        ring, first = core.ring, partition
        while (
            partition + 1 < ring.partitions
            and ring.is_owner(owner, partition + 1)
            and (
                owner != core.me
                or (
                    core.partitions.owned[partition + 1] >= 0
                    and core.partitions.behind[partition + 1] == core.partitions.behind[first]
                )
            )
        ):
            partition += 1
        return ring.partition_range(partition)[1]

    def _ask_for_page(self, page: _Page, owner: int) -> bool:
        """Ask an owner for the page's range; return False if it is not connected."""
        core = self._core
        query = page.query
        limit = query.limit - len(page.keys)
        self._number += 1
        asked = LocalKeys(self._number, query.table_id, query.prefix, page.start, page.end, limit)
        if owner == core.me:
            self._scan(owner, asked, page.start, page.end)
        elif core.env.send(owner, asked):
            core.timers.at(core.env.now + PATIENCE, partial(self._on_silence, asked.request))
        else:
            return False
        self._asked[asked.request] = page
        return True

    def _on_silence(self, request: int) -> None:
        """Ask another owner if one has not answered in time."""
        page = self._asked.pop(request, None)
        if page is not None:
            self._go_on(page)

    def on_local_answer(self, _: int, answer: LocalKeysAnswer) -> None:
        """Take an owner's keys."""
        page = self._asked.pop(answer.request, None)
        if page is None:
            return
        if not page.start < answer.start <= page.end:
            self._go_on(page)  # The owner could not read its records.
        else:
            self._take(page, answer.keys, answer.start)

    def _take(self, page: _Page, keys: list[KeyPair], start: bytes) -> None:
        """Add keys to a page; answer the client if that completes it."""
        page.tried.clear()
        page.keys += keys
        page.size += sum(len(key) + len(sort_key) for key, sort_key in keys)
        at_end = start == SPACE_HINTS
        if (
            at_end
            or start < page.end  # The owner has read all that it may read for one page.
            or len(page.keys) >= page.query.limit
            or page.size > PAGE_BYTES_MAX
        ):
            self._finish(page, b"" if at_end else start, "")
        else:
            page.start = start
            self._go_on(page)

    def _finish(self, page: _Page, start: bytes, text: str) -> None:
        self.open -= 1
        if not page.client.closed:
            page.client.send(encode(KeysAnswer(page.query.request, page.keys, start, text)))

    # Queries of members.

    def on_local_keys(self, member: int, message: LocalKeys) -> None:
        """Start a scan for another member, or refuse it."""
        core = self._core
        start = max(message.start, SPACE_RECORDS)
        end = min(message.end, SPACE_HINTS)
        partition = core.ring.partition_of_engine_key(start.ljust(3, b"\0"))
        if (
            len(self._scans) >= LISTINGS_MAX
            or not 1 <= message.limit <= PAGE_KEYS_MAX
            or core.partitions.owned[partition] < 0
        ):
            refusal = LocalKeysAnswer(message.request, [], message.start, "not served here")
            core.env.send(member, refusal)
            return
        # The other member has chosen this node, even for partitions that are behind. The range may
        # end earlier than asked for.
        while partition + 1 < core.ring.partitions and core.partitions.owned[partition + 1] >= 0:
            partition += 1
        end = min(end, core.ring.partition_range(partition)[1])
        self._scan(member, message, start, end)

    # Scanning.

    def _scan(self, member: int, query: LocalKeys, start: bytes, end: bytes) -> None:
        inventory = self._core.records.inventory
        walk = TableWalk(self._core.store, inventory, query.table_id, start, end)
        self._scans.append(_Scan(member, query, walk))
        self._core.background.wake(self)

    def work_for(self, allowance: int) -> int:
        """Read a slice of the scan whose turn it is."""
        if not self._scans:
            return 0
        scan = self._scans.popleft()
        problem = ""
        try:
            self._slice(scan, min(allowance // RECORD_READ + 1, ROWS_MAX))
        except EngineFailed as error:
            problem = str(error) or "the engine has failed"
        if problem or scan.done:
            self._end_scan(scan, problem)
        else:
            self._scans.append(scan)
        return scan.walk.cost

    def _slice(self, scan: _Scan, records: int) -> None:
        """Read up to ``records`` records of a scan."""
        wall = self._core.clocks.wall
        query = scan.query
        rows = scan.walk.read(records)
        scan.examined += scan.walk.cost // RECORD_READ  # those of other tables, too
        for key, copy in rows:
            partition_key = partition_key_of(copy)
            if partition_key.startswith(query.prefix) and holds_value(
                copy, record_offset(copy), wall
            ):
                sort_key = key[SORT_KEY_OFFSET:]
                scan.keys.append((partition_key, sort_key))
                scan.size += len(partition_key) + len(sort_key)
                if len(scan.keys) >= query.limit:
                    scan.walk.at = key + b"\0"  # The next page begins here.
                    break

    def _end_scan(self, scan: _Scan, problem: str) -> None:
        """Answer whoever has asked for a scan, with nothing of the range if there is a problem."""
        query = scan.query
        answer = LocalKeysAnswer(query.request, scan.keys, scan.walk.at)
        if problem:
            answer = LocalKeysAnswer(query.request, [], query.start, problem)
        if scan.member == self._core.me:
            self.on_local_answer(scan.member, answer)
        else:
            self._core.env.send(scan.member, answer)
