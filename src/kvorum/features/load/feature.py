"""Measures this node's load, and learns that of its region, for autoscalers.

Every node reports the sizing of its whole region (``sizing.py``), because a node alone cannot tell
a hot key from general load. It queries its peers only while its metrics are being scraped. In a
large cluster, its permanent peers serve as a sample of the region.

Nothing is stored, and only the monotonic clock is used. A restore counts as load like any other
writes, and a dropped table counts until its records have been deleted.
"""

from collections.abc import Mapping
from functools import partial
from typing import Final

from kvorum.base.overrides import override
from kvorum.features.load.busy_meter import WINDOW_US, BusyMeter
from kvorum.features.load.key_sampler import KeySampler
from kvorum.features.load.sizing import FULL, Sizing, size_region
from kvorum.protocol.core import Core
from kvorum.protocol.feature import Feature, MessageHandler
from kvorum.protocol.peers.queries import NoResponse
from kvorum.storage.engine import EngineFailed
from kvorum.wire.messages import Message, NodeLoad, StatusAnswer
from kvorum.wire.messages.load import LoadQuery, LoadResponse

QUERY_INTERVAL_US: Final = 5_000_000
SCRAPE_INTERVAL_MAX_US: Final = 600_000_000  # The queries end this long after the last scrape.


class LoadMonitor(Feature):
    """Knows the load of this node and, on demand, that of its peers."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._busy_target = core.config.busy_target_percent * FULL // 100
        self._release = core.software.partition(" (")[0]
        self._meter = BusyMeter(core.env.now)
        self._sampler = KeySampler(core)
        self._peers: dict[int, NodeLoad] = {}
        self._query_at = self._scraped_until = self._overloaded_until = core.env.now
        self._overloads = 0

    def sizing(self) -> Sizing:
        """Return the region's sizing for a scrape, without waiting for any peer."""
        core = self._core
        self._scraped_until = core.env.now + SCRAPE_INTERVAL_MAX_US
        down = self._down()
        unknown = NodeLoad(self._release, False, 0, self._busy_target)
        loads: dict[int, NodeLoad | None] = {core.me: self._own_load()}
        for peer in self._running_peers(down):
            # A peer may run without this feature, or may not have been connected yet.
            is_unmeasured = not core.peer_features.handles(peer, LoadQuery)
            loads[peer] = None if is_unmeasured else self._peers.get(peer, unknown)
        return size_region(core.ring.view, down, loads)

    @override
    def describe(self, status: StatusAnswer) -> None:
        status.load = self._own_load()

    @override
    def message_handlers(self) -> Mapping[type[Message], MessageHandler]:
        return {
            LoadQuery: lambda member, query: LoadResponse(query.request, self._own_load()),
            LoadResponse: self._core.queries.on_response,
        }

    @override
    def on_topology(self, changed: list[int]) -> None:
        if changed:
            self._meter.disturb(self._core.env.now)

    @override
    def on_disconnected(self, member: int) -> None:
        self._peers.pop(member, None)

    @override
    def on_probe_interval(self) -> None:
        core = self._core
        now, cpu_us = core.env.now, core.env.cpu_time()
        if cpu_us < 0:
            return  # Simulated nodes use no CPU time.
        self._meter.record(now, cpu_us - core.background.used)
        if core.catch_up.count:
            self._meter.disturb(now)
        if core.env.counters.overloads > self._overloads:
            self._overloads, self._overloaded_until = core.env.counters.overloads, now + WINDOW_US
        self._sampler.advance(is_wanted=2 * self._meter.busy >= self._busy_target)
        if now >= self._scraped_until:
            self._peers.clear()
        elif now >= self._query_at:
            self._query_at = now + QUERY_INTERVAL_US
            self._query_peers()

    def _query_peers(self) -> None:
        core = self._core
        peers = self._running_peers(self._down())
        self._peers = {peer: self._peers[peer] for peer in peers if peer in self._peers}
        for peer in peers:
            if core.peer_features.handles(peer, LoadQuery):
                on_result = partial(self._on_result, peer)
                core.queries.ask(peer, LoadQuery(0), LoadResponse, on_result, QUERY_INTERVAL_US)

    def _on_result(self, peer: int, result: LoadResponse | NoResponse) -> None:
        if isinstance(result, LoadResponse):
            self._peers[peer] = result.load
        else:
            self._peers.pop(peer, None)

    def _down(self) -> set[int]:
        links = self._core.env.permanent_links
        return {*self._core.members.gone, *(link.peer for link in links if not link.connected)}

    def _running_peers(self, down: set[int]) -> list[int]:
        peers = [link.peer for link in self._core.env.permanent_links]
        return [peer for peer in peers if peer not in down and not self._core.ring.is_remote(peer)]

    def _own_load(self) -> NodeLoad:
        meter = self._meter
        return NodeLoad(
            self._release,
            meter.is_steady,
            meter.busy,
            self._busy_target,
            self._disk_use(),
            *self._sampler.rates(),
            self._core.env.now < self._overloaded_until,
            any(map(self._core.space.pauses, self._core.partitions.awaiting)),
        )

    def _disk_use(self) -> int:
        """Return the disk use of all nodes on this node's file system.

        Other files do not count, because more nodes would not move them.
        """
        store = self._core.store
        if store.volatile:
            return 0
        try:
            engine = store.buffer.engine.stats()
        except EngineFailed:
            return 0  # The node reports this failure by refusing writes.
        _, free_bytes = self._core.env.resources()
        if not free_bytes and not store.refusal:
            return 0  # The free space is unknown.
        data_bytes = engine.used_bytes - engine.reusable_bytes
        meter = self._core.space.meter
        needed = data_bytes + meter.compaction_reserve
        files = engine.used_bytes + engine.temporary_bytes
        for neighbor in meter.neighbors.values():
            needed += neighbor.needed
            files += neighbor.files
        return FULL * needed // max(files + free_bytes, 1)
