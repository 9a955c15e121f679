"""Collects the keys of consecutive segments of the ring from their owners, in rounds.

In each round, a member gets one query for all the segments that need it (``key_quorum.py``). One
round is enough on a healthy cluster, however many partitions a small table is spread over.
"""

from collections.abc import Callable
from functools import cache, partial
from itertools import groupby

from kvorum.base.durations import SCAN_TIMEOUT
from kvorum.features.listing.key_quorum import Quorum, Segment
from kvorum.features.listing.key_scans import KeyScans
from kvorum.features.listing.local_replica import partition_at
from kvorum.model.cluster.regions import entries_of, primary_region_of
from kvorum.protocol.core import Core
from kvorum.protocol.internal_errors import OpenRequest
from kvorum.protocol.peers.queries import NoResponse
from kvorum.wire.messages.listing import KeyScanQuery, KeyScanResponse, KeysQuery, Standing


class KeySurvey:
    """Asks the owners of consecutive ranges of the ring (segments) for one page of keys.

    When ``on_done`` is called, ``segments`` is not empty, and none of them awaits another response.
    """

    def __init__(
        self,
        core: Core,
        scans: KeyScans,
        request: OpenRequest,
        query: KeysQuery,
        quorum: Quorum,
        on_done: Callable[["KeySurvey"], None],
    ) -> None:
        self._core = core
        self._scans = scans
        self._request = request
        self._query = query
        self._quorum = quorum
        self._on_done = on_done
        topology = core.ring.topology
        self._epoch = core.ring.epoch
        self._entries = core.ring.entries
        if quorum.is_atomic:
            region = primary_region_of(topology.members, topology.voters)
            self._entries = entries_of(topology, region)
        self._awaited = 0
        self.segments: list[Segment] = []
        self.is_cut_short = False  # Whether a scan has reached one of its limits.
        self.failures: dict[int, str] = {}  # Why members have scanned nothing.

    def start(self, partitions: int) -> None:
        """Survey up to this many partitions, from the query's position on."""
        ring, quorum = self._core.ring, self._quorum
        first = partition_at(ring, self._query.start)
        rank = cache(self._rank)
        # Many partitions have the same owners, so each combination is sorted only once.
        ranked = cache(lambda members: sorted(members, key=rank))
        numbers = range(first, min(first + partitions, ring.partitions))
        for members, group in groupby(map(ranked, map(ring.all_owners, numbers))):
            run = range(first, first + len(list(group)))
            first = run.stop
            counted = self._entries[run[0]].owners
            owners = [member for member in members if member in counted]
            remote = [] if quorum.is_atomic else [one for one in members if one not in counted]
            start = max(self._query.start, ring.partition_range(run[0])[0])
            end = ring.partition_range(run[-1])[1]
            segment = Segment(quorum, run, start, end, owners, remote)
            self.segments.append(segment)
        self._next_round()

    def _rank(self, member: int) -> tuple[bool, bool, bool, int]:
        """Prefer this node, then responsive nodes, then the next higher id."""
        core = self._core
        return member != core.me, not core.env.prefers(member), member < core.me, member

    def _next_round(self) -> None:
        if not self._request.is_awaited:
            self._request.abandon()
            return
        # The segments for each member, and for whether it scans its hints instead of its records.
        wanted: dict[tuple[int, bool], list[Segment]] = {}
        for segment in self.segments:
            holders = [] if self._quorum.is_atomic else segment.next_holders(self._holders(segment))
            for member in holders or segment.next_members(self.failures):
                if not holders:
                    segment.tried.add(member)
                wanted.setdefault((member, bool(holders)), []).append(segment)
        if not wanted:
            self._on_done(self)
            return
        self._awaited = len(wanted)
        for (member, scans_hints), segments in wanted.items():
            self._ask(member, segments, scans_hints)

    def _holders(self, segment: Segment) -> list[int]:
        holders = self._core.hint_holders
        numbers = segment.partitions if holders.is_active else ()
        return [member for number in numbers for member in holders.holders_of(number)]

    def _ask(self, member: int, segments: list[Segment], scans_hints: bool) -> None:
        core, query = self._core, self._query
        ranges = [(segment.start, segment.end) for segment in segments]
        scan = KeyScanQuery(
            0, query.table_id, query.prefix, ranges, query.limit, self._epoch, query.skips_sort_keys
        )
        scan.scans_hints = scans_hints
        on_result = partial(self._on_result, member, segments, scans_hints)
        if member == core.me:
            self._scans.start(scan, on_result, self._request)
        elif not core.queries.ask(member, scan, KeyScanResponse, on_result, SCAN_TIMEOUT.us):
            on_result(NoResponse.DISCONNECTED)

    def _on_result(
        self,
        member: int,
        segments: list[Segment],
        scans_hints: bool,
        result: KeyScanResponse | NoResponse,
    ) -> None:
        with self._request:
            if isinstance(result, NoResponse):
                self.failures[member] = result.value
            elif not result.ranges:
                self.failures[member] = result.text
            else:
                self._add(member, segments, scans_hints, result)
            self._awaited -= 1
            if not self._awaited:
                self._next_round()

    def _add(
        self, member: int, segments: list[Segment], scans_hints: bool, response: KeyScanResponse
    ) -> None:
        """Add a member's results, and drop the segments that its scan has not reached."""
        for segment, scanned in zip(segments, response.ranges, strict=False):
            # An owner that has not heard of a move does not know whether it has to catch up.
            is_outdated = (
                not scans_hints
                and response.epoch < self._epoch
                and any(self._entries[one].epoch > response.epoch for one in segment.partitions)
            )
            if is_outdated or scanned.standing is Standing.UNUSABLE or scanned.end <= segment.start:
                continue
            if scanned.end < segment.end:
                self._end_at(scanned.end)
            if scans_hints:
                segment.add_hints(scanned)
            else:
                segment.add(member, scanned)
        if len(response.ranges) < len(segments):
            self._end_at(segments[len(response.ranges)].start)

    def _end_at(self, position: bytes) -> None:
        self.is_cut_short = True
        self.segments = [segment for segment in self.segments if segment.start < position]
