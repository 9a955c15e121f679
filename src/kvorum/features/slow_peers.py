"""Finds the members that are alive, but persistently much slower than the others.

A node cannot tell whether it is slow itself, because it has nothing to compare with. So each node
compares its peers in its region, once per probe interval, by how long they took to respond and to
sync. A peer's fastest response is subtracted, so that distance does not count as slowness. If all
peers are equally slow, none is singled out.

A slow peer is marked in its ``Link``, and is sent a ``SlownessNotice``. Raft uses both to move
leaderships away from it (``PrimaryRegion.preferred_leader``). A peer becomes slow quickly and
recovers slowly, so that leaderships do not move back and forth.

Nothing is stored, and only the monotonic clock is used. Dropped tables and restores have no effect.
"""

from collections.abc import Mapping
from statistics import median_low
from typing import Final

from kvorum.base.overrides import override
from kvorum.protocol.core import Core
from kvorum.protocol.feature import Feature, MessageHandler
from kvorum.wire.batch_client import Link
from kvorum.wire.messages import Message
from kvorum.wire.messages.slow_peers import SlownessNotice

# A peer is an outlier in an interval if its mean delay exceeds this multiple of the other peers'
# median by this margin.
OUTLIER_FACTOR: Final = 3
OUTLIER_MARGIN_US: Final = 3_000
# A peer's score rises by one in each interval in which it is an outlier, and otherwise falls by
# one. The peer is slow from when the score reaches this value until the score is 0.
SLOW_SCORE: Final = 5
RECOVERY_INTERVALS: Final = 60  # The score that a slow peer gets whenever it is an outlier.
# Requests avoid an outlier, so it is measured with this many extra probes in each interval.
PROBES_PER_INTERVAL: Final = 5
NOTICE_INTERVALS: Final = 4  # For how many probe intervals a notice is valid.


class SlowPeers(Feature):
    """Judges this node's peers, and records their judgement of this node."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._interval_us = core.config.probe_interval_ms * 1000
        self._random = core.env.random_of("slow_peers")
        self._scores: dict[int, int] = {}  # The positive scores, by member.

    @override
    def message_handlers(self) -> Mapping[type[Message], MessageHandler]:
        return {SlownessNotice: self._on_notice}

    def _on_notice(self, member: int, notice: SlownessNotice) -> None:
        env = self._core.env
        if member in env.links:
            env.links[member].finds_us_slow_until = env.now + notice.valid_us

    @override
    def on_disconnected(self, member: int) -> None:
        """Forget a member's score, because a restart may have removed the cause."""
        self._scores.pop(member, None)

    @override
    def on_probe_interval(self) -> None:
        core = self._core
        links = [
            link
            for link in core.env.permanent_links
            if link.connected and not core.ring.is_remote(link.peer)
        ]
        responses = {link.peer: link.response_times.take(link.fastest_us) for link in links}
        syncs = {link.peer: link.sync_times.take(link.fastest_us) for link in links}
        outliers = outliers_among(responses) | outliers_among(syncs)
        for link in links:
            is_outlier = link.peer in outliers
            if is_outlier or link.peer in self._scores:
                self._judge(link, is_outlier)

    def _judge(self, link: Link, is_outlier: bool) -> None:
        core, env, member = self._core, self._core.env, link.peer
        score = self._scores.pop(member, 0) + (1 if is_outlier else -1)
        is_slow = score >= SLOW_SCORE or (link.is_slow and score > 0)
        if is_slow and not link.is_slow:
            env.report("peer_slow", member=member)
        elif link.is_slow and not is_slow:
            env.report("peer_no_longer_slow", member=member)
        link.is_slow = is_slow
        if score > 0:
            self._scores[member] = RECOVERY_INTERVALS if is_slow and is_outlier else score
            # The times are random, because regular probes could keep missing regular pauses.
            for _ in range(PROBES_PER_INTERVAL):
                core.timers.at(env.now + self._random.randrange(self._interval_us), link.probe)
        if is_slow and core.peer_features.handles(member, SlownessNotice):
            env.send(member, SlownessNotice(NOTICE_INTERVALS * self._interval_us))


def outliers_among(delays: dict[int, int | None]) -> set[int]:
    """Return the members whose mean delay stands out. None stands for a peer without samples."""
    known = {member: delay for member, delay in delays.items() if delay is not None}
    if not known:
        return set()
    # For every member above it, the lower median of all members is the upper median of the others.
    limit = OUTLIER_FACTOR * median_low(known.values()) + OUTLIER_MARGIN_US
    return {member for member, delay in known.items() if delay > limit}
