"""Gathers a page of records from many partitions, with one query for each node.

In a large cluster, the owners change from one partition to the next, so a page of a small table
has hundreds of **parts** with different owners. For each part, one owner returns its rows, and the
others of a read quorum return their keys. All of them add the hashes of their records. As in
``record_pages.py``, a row keeps its value only if all these owners store the same record.

The page ends before the first part that has too few available owners, or where an owner has stopped
at its limit. If an owner refuses, the page is gathered again without that owner.
"""

from collections.abc import Callable
from functools import partial
from itertools import groupby
from typing import Final, NamedTuple

from kvorum.base.durations import SCAN_TIMEOUT
from kvorum.base.thresholds import RECORD_PAGE_BYTES
from kvorum.features.listing.local_replica import partitions_between
from kvorum.features.listing.page_parts import PageParts
from kvorum.features.listing.page_rows import (
    SCAN_COST_MAX,
    leave_to_gets,
    needs_gets,
    owners_needed,
)
from kvorum.model.request_settings import RequestSettings
from kvorum.protocol.background.scheduler import RECORD_READ
from kvorum.protocol.core import Core
from kvorum.protocol.internal_errors import OpenRequest
from kvorum.protocol.peers.queries import NoResponse
from kvorum.wire.codec import encode
from kvorum.wire.messages.record_pages import (
    FULL_PAGE,
    GATHERED_PAGES,
    PagePartsQuery,
    PagePartsResponse,
    RecordPageAnswer,
    RecordPageQuery,
    RecordRow,
    ScannedPart,
)

SPARE_FRACTION: Final = 8  # A member may exceed its share by this fraction of an ordinary page.


def gathered_partitions(core: Core, query: RecordPageQuery) -> range:
    """Return the partitions from which to gather a page. It is empty if their owners are the same.

    This node's records of the table give an estimate of how many partitions fill the page.
    """
    ring = core.ring
    if sum(one.region == ring.region for one in ring.topology.members) <= len(ring.owners(0)):
        return range(0)
    numbers = partitions_between(ring, query.start, query.end)
    records, size = core.records.table_stats.of(query.table_id)
    fill = records * RECORD_READ * FULL_PAGE // SCAN_COST_MAX
    if not query.prefix:
        fill = max(fill, size * FULL_PAGE // RECORD_PAGE_BYTES.value)
    owned = len(ring.partitions_of(core.me))
    if fill:
        numbers = numbers[: GATHERED_PAGES * FULL_PAGE * owned // fill]
    if len({frozenset(ring.owners(number)) for number in numbers}) < 2:
        return range(0)
    # Even a single partition is gathered, because this node may not be one of its owners.
    if fill and query.wanted_fill > 0:
        return numbers[: max(1, query.wanted_fill * owned // fill)]
    return numbers


class _Part(NamedTuple):
    """A range of the ring whose partitions have the same owners."""

    start: bytes
    end: bytes
    members: list[int]  # The owners that are asked. The first one returns the values.


class GatheredPage:
    """The attempts to gather one page for a client."""

    def __init__(
        self,
        core: Core,
        local: PageParts,
        request: OpenRequest,
        query: RecordPageQuery,
        table: RequestSettings,
        partitions: range,
    ) -> None:
        self._core = core
        self._local = local
        self._request = request
        self._query = query
        self._table = table
        self._partitions = partitions
        self._epoch = core.ring.epoch
        self._refused_by: set[int] = set()

    def begin(self) -> None:
        """Choose the owners, and send each of them one query."""
        query, parts = self._query, self._choose_parts()
        if not parts:
            self._respond([], query.start, 0)
            return
        # Each member may return its share of the page, and a little more, because parts differ.
        spare_bytes = RECORD_PAGE_BYTES.value // SPARE_FRACTION + 1
        queries: dict[int, PagePartsQuery] = {}
        for start, end, members in parts:
            replica_ids = b"".join([member.to_bytes(2, "little") for member in members])
            for member in members:
                if member not in queries:
                    queries[member] = PagePartsQuery(
                        0,
                        query.table_id,
                        self._epoch,
                        query.prefix,
                        query.with_sort_keys,
                        [],
                        spare_bytes,
                    )
                ids = replica_ids if member == members[0] else b""
                queries[member].parts.append((start, end, ids))
                queries[member].bytes_max += GATHERED_PAGES * RECORD_PAGE_BYTES.value // len(parts)
        self._ask(queries, partial(self._on_results, parts))

    def _choose_parts(self) -> list[_Part]:
        """Return the first parts that have enough owners."""
        core, query, ring = self._core, self._query, self._core.ring
        ranks = self._ranks()
        parts: list[_Part] = []
        for (owners, is_excluded), group in groupby(
            self._partitions,
            lambda number: (sorted(ring.owners(number)), needs_gets(core, self._table, number)),
        ):
            needed = owners_needed(core, query, self._table, len(owners))
            able = sorted((owner for owner in owners if owner in ranks), key=ranks.__getitem__)
            # The other nodes may have replaced an isolated node without its knowledge.
            is_isolated = len(owners) > 1 and able == [core.me]
            if is_excluded or is_isolated or not 0 < needed <= len(able):
                break
            run = list(group)
            start = max(query.start, ring.partition_range(run[0])[0])
            end = min(query.end, ring.partition_range(run[-1])[1])
            parts.append(_Part(start, end, able[:needed]))
        return parts

    def _ranks(self) -> dict[int, tuple[bool, bool, bool, int]]:
        """Return a sort key for each available member.

        It is the same for all parts, so that few members are asked. This node and its zone come
        first. The rest begins at the next higher id, so that all nodes are asked equally often.
        """
        core, me = self._core, self._core.me
        zones = {member.id: member.zone for member in core.ring.topology.members}
        return {
            member: (member != me, zone != zones.get(me), member < me, member)
            for member, zone in zones.items()
            if member not in self._refused_by
            and (member == me or (core.env.prefers(member) and self._may_scan(member)))
        }

    def _may_scan(self, member: int) -> bool:
        """Return whether a member is known to run this feature."""
        return self._core.peer_features.handles(member, PagePartsQuery)

    def _ask(
        self,
        queries: dict[int, PagePartsQuery],
        on_done: Callable[[dict[int, PagePartsResponse | NoResponse]], None],
    ) -> None:
        core = self._core
        results: dict[int, PagePartsResponse | NoResponse] = {}

        def on_result(member: int, result: PagePartsResponse | NoResponse) -> None:
            results[member] = result
            if len(results) == len(queries):
                with self._request:
                    on_done(results)

        for member, query in queries.items():
            on_own_result = partial(on_result, member)
            if member == core.me:
                self._local.start(query, on_own_result, self._request)
            elif not core.queries.ask(
                member, query, PagePartsResponse, on_own_result, SCAN_TIMEOUT.us
            ):
                on_own_result(NoResponse.DISCONNECTED)

    def _on_results(
        self, parts: list[_Part], results: dict[int, PagePartsResponse | NoResponse]
    ) -> None:
        core = self._core
        responses = {
            member: result
            for member, result in results.items()
            if isinstance(result, PagePartsResponse) and result.parts
        }
        if (
            not self._request.is_awaited
            or NoResponse.TIMED_OUT in results.values()
            or core.ring.epoch != self._epoch
            or core.registry.live(self._query.table_id) is None
        ):
            self._respond([], self._query.start, 0)
        elif len(responses) < len(results):
            # The rows name the owners that were chosen, so the other responses are useless too.
            self._refused_by.update(results.keys() - responses.keys())
            self.begin()
        else:
            self._deliver(parts, responses)

    def _deliver(self, parts: list[_Part], responses: dict[int, PagePartsResponse]) -> None:
        scanned_by = {member: iter(response.parts) for member, response in responses.items()}
        rows: list[RecordRow] = []
        end, size = self._query.start, 0
        for part in parts:
            scans = [scan for one in part.members if (scan := next(scanned_by[one], None))]
            if len(scans) < len(part.members):
                break
            end = min(scan.end for scan in scans)
            merged = self._merge(scans, end, is_cut_short=end < part.end)
            rows += merged
            size += sum([len(key) + len(sort_key) + len(value) for key, sort_key, value in merged])
            if end < part.end or size >= GATHERED_PAGES * RECORD_PAGE_BYTES.value:
                break
        fill = size * FULL_PAGE // RECORD_PAGE_BYTES.value
        cost = sum(response.cost for response in responses.values()) // len(parts[0].members)
        self._respond(rows, end, max(fill, cost * FULL_PAGE // SCAN_COST_MAX))

    def _merge(self, scans: list[ScannedPart], end: bytes, is_cut_short: bool) -> list[RecordRow]:
        """Return the rows of one part up to ``end``, without the values that an owner lacks."""
        core, query, rows = self._core, self._query, scans[0].rows
        disputed = [key for scan in scans for key in scan.pending]
        if any(scan.hashes != scans[0].hashes for scan in scans):
            agreed = set(scans[0].hashes).intersection(*(scan.hashes for scan in scans))
            disputed += [
                row[:2]
                for scan in scans
                for record_hash, row in zip(scan.hashes, scan.rows, strict=True)
                if record_hash not in agreed
            ]
        if disputed:
            rows = leave_to_gets(core, query, rows, disputed)
        if is_cut_short:
            engine_key = core.requests.locator.engine_key
            rows = [row for row in rows if engine_key(query.table_id, row[0], row[1]) < end]
        return rows

    def _respond(self, rows: list[RecordRow], end: bytes, fill: int) -> None:
        self._request.respond(encode(RecordPageAnswer(self._query.request, rows, end, fill)))
