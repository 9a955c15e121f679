"""Lists the keys of a table, page by page, in ring order, with a read quorum.

The coordinator merges the keys of ``r`` owners of each partition (``key_survey.py``). A key is
*disputed* if only some of them have a value for it, or if a hint or a Raft log has an unapplied
write of it. The coordinator reads such a key with a get, which tells a new key from a deleted one,
and repairs the replicas.

A page ends when it is full or has taken long, so that the client sees progress. No state is kept
between pages, so a restore, a dropped table, a moved partition or a lost region simply affects the
next page. The order of a listing does not depend on any clock.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Mapping
from functools import partial
from typing import Final

from msgspec.structs import replace

from kvorum.base.overrides import override
from kvorum.base.thresholds import KEY_PAGE_BYTES
from kvorum.errors import BadRequest, QuorumNotMet, Refused
from kvorum.features.listing.key_quorum import Quorum, Segment
from kvorum.features.listing.key_scans import EXAMINED_MAX, KeyScans
from kvorum.features.listing.key_survey import KeySurvey
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.quorum import Durability, Resolution
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.feature import Feature, MessageHandler
from kvorum.protocol.internal_errors import OpenRequest, OpenRequests
from kvorum.protocol.request_handlers import RequestHandler, readers
from kvorum.protocol.requests.local_get import GetResult, local_get
from kvorum.protocol.timers import RETRY_PAUSE_US
from kvorum.wire.client_frames import DEFAULT, FALLBACK_READ, MAY_MISS, get_frame
from kvorum.wire.codec import encode
from kvorum.wire.messages import Message
from kvorum.wire.messages.listing import (
    PAGE_KEYS_MAX,
    KeyPair,
    KeysAnswer,
    KeyScanQuery,
    KeyScanResponse,
    KeysQuery,
)

# Maximum number of pages of keys that this node collects for its clients at the same time.
LISTINGS_MAX: Final = 64
PARALLEL_GETS: Final = 16  # The number of disputed keys of one page that are read at once.
PAGE_TIME_US: Final = 1_000_000  # After this time, a page is sent with the keys that it has.
# A page that fails at its first key is tried again after a pause, because owners refuse scans for a
# moment when they start, and when the topology changes.
RETRIES: Final = 3


class KeyListing(Feature):
    """Coordinates key listings for this node's clients, and scans keys for other members."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.requests = OpenRequests(core, "a listing of keys")
        self.scans = KeyScans(core, self.requests)

    @override
    def request_handlers(self) -> Mapping[type[Message], RequestHandler]:
        return {KeysQuery: RequestHandler(self.on_query, readers, is_counted=True, needs_time=True)}

    @override
    def message_handlers(self) -> Mapping[type[Message], MessageHandler]:
        return {
            KeyScanQuery: self.scans.on_query,
            KeyScanResponse: self._core.queries.on_response,
        }

    def on_query(self, client: ClientChannel, query: KeysQuery) -> None:
        """Validate a client's query and start filling its page."""
        core = self._core
        table = core.tables.live(query.table_id)
        is_atomic = table.resolution is Resolution.ATOMIC
        if not 1 <= query.limit <= PAGE_KEYS_MAX:
            raise BadRequest(
                f"the limit must be between 1 and {PAGE_KEYS_MAX}, but it is {query.limit}"
            )
        if query.start and not SPACE_RECORDS < query.start < SPACE_HINTS:
            raise BadRequest(
                "the start position must be empty, or the position that an earlier page returned"
            )
        if is_atomic and query.r > 1:
            raise BadRequest(
                f"r={query.r} is not allowed, because an atomic table always lists the latest "
                "keys; omit r"
            )
        if not 0 <= query.r <= core.ring.n:
            raise BadRequest(f"r={query.r} must be between 1 and n={core.ring.n}")
        self.requests.make_room(client, LISTINGS_MAX, "listings of keys")
        is_synced = table.durability >= Durability.QUORUM
        quorum = Quorum(query.r or table.r, is_atomic, is_synced, query.sloppy not in (0, DEFAULT))
        with self.requests.admit(client, query.request, query.table_id) as request:
            KeyPage(core, self.scans, request, query, quorum).survey()


class KeyPage:
    """A page that a client has requested and that is still being filled."""

    def __init__(
        self, core: Core, scans: KeyScans, request: OpenRequest, query: KeysQuery, quorum: Quorum
    ) -> None:
        self._core = core
        self._scans = scans
        self._request = request
        self._query = query
        self._quorum = quorum
        self._deadline = core.env.now + PAGE_TIME_US
        self._retries = RETRIES
        self._start = query.start or core.ring.partition_range(0)[0]
        self._end = self._start  # The page has all keys before this position.
        self._keys: list[KeyPair] = []
        self._size = 0
        self._flags = 0
        self._problem: QuorumNotMet | None = None  # The failure that ends the page early.
        self._disputed: deque[KeyPair] = deque()  # The keys that still need a get, in ring order.
        self._open_gets = 0

    def survey(self) -> None:
        """Ask the owners for the page's next keys."""
        with self._request:
            query = replace(self._query, start=self._end, limit=self._query.limit - len(self._keys))
            KeySurvey(
                self._core, self._scans, self._request, query, self._quorum, self._add_keys
            ).start(self._partitions_to_survey(query))

    def _partitions_to_survey(self, query: KeysQuery) -> int:
        """Estimate from this node's records how many partitions fill the page."""
        core = self._core
        records = core.records.table_stats.of(query.table_id)[0]
        if query.skips_sort_keys:
            records = core.records.table_stats.partition_keys_max(query.table_id)
        if records <= 0:
            return core.ring.partitions
        wanted = EXAMINED_MAX if query.prefix else query.limit
        return wanted * len(core.ring.partitions_of(core.me)) // records + 1

    def _position_of(self, key: KeyPair) -> bytes:
        return self._core.requests.locator.engine_key(self._query.table_id, *key)

    def _add_keys(self, survey: KeySurvey) -> None:
        """Take the keys of the segments that have a quorum, as far as they fit."""
        for segment in survey.segments:
            try:
                flags = segment.flags()
            except QuorumNotMet as error:
                self._problem = QuorumNotMet(self._describe(error, segment, survey.failures))
                break
            self._flags |= flags | (MAY_MISS if self._may_have_moved(segment) else 0)
            keys, disputed = segment.merge(self._position_of)
            if disputed and self._query.skips_sort_keys:
                certain = {key[0] for key in keys if key not in disputed}
                keys = [key for key in keys if key not in disputed or key[0] not in certain]
                if any(sort_key and key not in certain for key, sort_key in disputed):
                    # If this sort key turns out to be deleted, a skipped one may still be live.
                    self._query = replace(self._query, skips_sort_keys=False)
                    self.survey()
                    return
            self._keys += keys
            self._end = segment.end
            # With too few owners, a get could not decide either, so disputed keys are listed.
            if disputed and not flags & FALLBACK_READ:
                self._disputed += [key for key in keys if key in disputed]
            self._size += sum([len(key) + len(sort_key) for key, sort_key in keys])
            if len(self._keys) > self._query.limit:
                self._end_before(self._keys[self._query.limit])
                break
            if KEY_PAGE_BYTES.is_exceeded_by(self._size):
                break
        if self._has_room and not (survey.is_cut_short or self._problem):
            self.survey()
        else:
            self._send_gets()

    @property
    def _has_room(self) -> bool:
        return (
            self._end < SPACE_HINTS
            and len(self._keys) < self._query.limit
            and not KEY_PAGE_BYTES.is_exceeded_by(self._size)
            and self._core.env.now < self._deadline
        )

    def _may_have_moved(self, segment: Segment) -> bool:
        """Return whether writes may be on other nodes, as ``QuorumRead.response_flags`` does."""
        core = self._core
        if self._quorum.is_atomic:
            return False
        if segment.r == len(segment.owners):
            return any(core.ring.entries[number].passed for number in segment.partitions)
        if segment.r > 1 or core.me not in segment.results:
            return False
        replicas = core.requests.replica_sets.of(segment.start.ljust(3, b"\0"))
        return replicas.can_be_replaced and replicas.is_isolated()

    def _describe(self, error: QuorumNotMet, segment: Segment, failures: dict[int, str]) -> str:
        reasons = [
            f"node {member.name}: {failures[owner]}"
            for owner in segment.owners
            if owner in failures and (member := self._core.ring.member(owner)) is not None
        ]
        details = f" ({', '.join(reasons)})" if reasons else ""
        return f"{error}{details}; check kvorum status, and retry when the owners have recovered"

    def _end_before(self, key: KeyPair) -> None:
        """Leave a key and all later ones to the next page."""
        self._end = min(self._end, self._position_of(key))
        del self._keys[bisect_left(self._keys, self._end, key=self._position_of) :]
        while self._disputed and self._position_of(self._disputed[-1]) >= self._end:
            self._disputed.pop()

    def _send_gets(self) -> None:
        """Read the next disputed keys, or finish the page if there are none left."""
        query = self._query
        while self._disputed and self._open_gets < PARALLEL_GETS and self._request.is_awaited:
            key = self._disputed.popleft()
            self._open_gets += 1
            # Use a strict quorum, because a fallback node's empty response looks like a delete.
            frame = get_frame(0, 0, query.table_id, *key, query.r, sloppy=0)
            local_get(self._core, frame, partial(self._on_get, key))
        if not self._open_gets:
            self._finish()

    def _on_get(self, key: KeyPair, result: GetResult | Refused) -> None:
        with self._request:
            self._open_gets -= 1
            if self._position_of(key) < self._end:
                self._settle(key, result)
            if self._disputed and self._core.env.now >= self._deadline:
                self._end_before(self._disputed[0])
            self._send_gets()

    def _settle(self, key: KeyPair, result: GetResult | Refused) -> None:
        if isinstance(result, GetResult):
            if not result.values:
                self._flags |= result.flags & MAY_MISS
            if all(value.tombstone for value in result.values):
                self._keys.remove(key)
        elif self._quorum.allows_partial:
            self._flags |= FALLBACK_READ
        else:
            self._problem = QuorumNotMet(
                f"the owners differ on a key that cannot be read: {result}"
            )
            self._end_before(key)

    def _keys_skipped(self) -> int:
        """Estimate from this node's records how many keys of the page's range lack the prefix."""
        core = self._core
        records = core.records.table_stats.of(self._query.table_id)[0]
        # A position begins with one byte for the key space, followed by the key's hash.
        start, end = (int.from_bytes(at.ljust(5, b"\0")[:5]) for at in (self._start, self._end))
        owned = max(len(core.ring.partitions_of(core.me)), 1)
        examined = records * core.ring.partitions * min(end - start, 1 << 32) // (owned << 32)
        return max(examined - len(self._keys), 0)

    def _finish(self) -> None:
        core = self._core
        try:
            # The owners remove the records of a dropped table, so the page could lack any of them.
            core.tables.live(self._query.table_id)
        except Refused as error:
            self._request.refuse(error)
            return
        has_retries = self._retries > 0 and core.env.now < self._deadline
        if self._end == self._start and (has_retries or core.new_region.delays_requests):
            self._retries -= 1
            self._problem, self._flags, self._size = None, 0, 0
            core.timers.at(core.env.now + RETRY_PAUSE_US, self.survey)
            return
        end = b"" if self._end == SPACE_HINTS else self._end
        text = str(self._problem or "")
        if self._query.prefix and (caller := self._request.client.caller) is not None:
            core.caller_policy.count_work(caller, self._keys_skipped())
        answer = KeysAnswer(self._query.request, self._keys, end, text, self._flags)
        self._request.respond(encode(answer))
