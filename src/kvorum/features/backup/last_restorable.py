"""Remembers the latest restorable time, as a continuous backup has last reported it.

A node never advances that time itself, so the time stops when the service does. With several
services, the one that is furthest ahead counts. Nodes pass the report on when they connect, as
they do with the time of the last backup (``last_backup.py``).
"""

from typing import Final

import msgspec

from kvorum.errors import BadRequest
from kvorum.features.backup.last_backup import CLOCK_TOLERANCE_SECONDS, MICROSECONDS, SECONDS_MAX
from kvorum.model.keyspace import KEY_BACKUP_RESTORABLE
from kvorum.protocol.core import Core
from kvorum.wire.messages import RestorablePeriod
from kvorum.wire.messages.backup import RestorableNews

# A service that has been silent for this long counts as switched off. Its daily base backup is
# overdue by then, so another alert takes over unless other backups have replaced the service.
SWITCHED_OFF_SECONDS: Final = 2 * 86_400
# After this time without a repetition, a report gives way to one with an earlier time. The location
# that it described may no longer exist.
REPLACEABLE_SECONDS: Final = 60
# A service that has reported within this time counts as running, so that it can restart unnoticed.
RUNNING_SECONDS: Final = 300


class LastRestorable:
    """The last report of a continuous backup."""

    def __init__(self, core: Core) -> None:
        self._core = core
        stored = core.store.get(KEY_BACKUP_RESTORABLE)
        self._period = msgspec.msgpack.decode(stored, type=RestorablePeriod) if stored else None
        # How long the service keeps its data, or 0 if it removes nothing or has not said so. The
        # service repeats this to every node every few seconds, so it is not stored or passed on.
        self.keep_seconds = 0

    @property
    def _now(self) -> int:
        return self._core.env.wall // MICROSECONDS

    @property
    def period(self) -> RestorablePeriod | None:
        """The reported period, or None if there is no continuous backup."""
        period = self._period
        return period if period and self._now - period.reported < SWITCHED_OFF_SECONDS else None

    @property
    def current_period(self) -> RestorablePeriod | None:
        """The reported period, or None unless the continuous backup is still running."""
        period = self._period
        return period if period and self._now - period.reported < RUNNING_SECONDS else None

    def on_service_report(self, period: RestorablePeriod, keep_seconds: int) -> None:
        """Record what a service has reported to this node. Raises ``BadRequest``."""
        if not (0 <= period.earliest < SECONDS_MAX and 0 <= period.latest < SECONDS_MAX):
            raise BadRequest(
                "the backup client sent an invalid request (restorable times must be given in "
                "seconds); use the same kvorum version as the nodes"
            )
        self.keep_seconds = max(keep_seconds, 0)
        if self._is_in_future(period):
            # The time comes from a wrong clock, and would silence the alert. An earlier time in its
            # place might not be restorable.
            period = self._period or RestorablePeriod(0, 0)
        self._merge(RestorablePeriod(period.earliest, period.latest, self._now))

    def send_report(self, member: int) -> None:
        if self.period and self._core.peer_features.handles(member, RestorableNews):
            self._core.env.send(member, RestorableNews(self.period))

    def on_news(self, member: int, news: RestorableNews) -> None:
        own = self._period
        is_newer = own is None or news.period.reported > own.reported
        if is_newer and not self._is_in_future(news.period):
            self._merge(news.period)

    def _is_in_future(self, period: RestorablePeriod) -> bool:
        latest = max(period.earliest, period.latest, period.reported)
        return latest > self._now + CLOCK_TOLERANCE_SECONDS

    def _merge(self, period: RestorablePeriod) -> None:
        own, store = self._period, self._core.store
        if (
            own is None
            or period.latest >= own.latest
            or abs(period.reported - own.reported) > REPLACEABLE_SECONDS
        ):
            self._period = period
            if store.writable:
                store.put(KEY_BACKUP_RESTORABLE, msgspec.msgpack.encode(period))
