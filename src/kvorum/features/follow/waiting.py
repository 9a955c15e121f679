"""Repeats a survey for a waiting request, but only when its result may have changed.

After a complete survey without candidates, the request sleeps until a record or a receipt is
written or expires (``table_activity.py``). The worker's next request always
begins with a survey, so a lost wake-up delays a delivery only until that survey asks the owner.
"""

from collections.abc import Callable
from typing import Final

from kvorum.features.table_activity import WAKE_INTERVAL_US, TableActivity
from kvorum.protocol.core import Core
from kvorum.protocol.internal_errors import OpenRequest
from kvorum.protocol.timers import RETRY_PAUSE_US, Timer
from kvorum.wire.messages.consumers import LocalCandidates

SEARCH_INTERVAL_US: Final = 20_000  # The pause while owners are still comparing records.

OnTotal = Callable[[LocalCandidates], None]


class WaitingSurvey:
    """The surveys for one request."""

    def __init__(
        self,
        core: Core,
        request: OpenRequest,
        survey: Callable[[OnTotal], None],
        is_final: Callable[[LocalCandidates], bool],
        on_done: OnTotal,
    ) -> None:
        self._core = core
        self._request = request
        self._survey = survey
        self._is_final = is_final
        self._on_done = on_done
        self._table_ids: list[bytes] = []
        self._until = 0
        self._surveyed_at = 0
        self._survey_timer = Timer(core.timers, self._begin_survey)
        self._deadline_timer = Timer(core.timers, self._on_deadline)
        # The result of the last survey while the request sleeps, or None during a survey.
        self._total: LocalCandidates | None = None
        # Whether a table was written after the last survey began.
        self._is_outdated = False

    def begin(self, table_ids: list[bytes], until: int) -> None:
        """Survey until a result is final or the time is up. Writes of the tables cause surveys."""
        self._table_ids, self._until = table_ids[:], until
        for table_id in table_ids:
            self._core.feature(TableActivity).subscribe(table_id, self._on_write)
        self._deadline_timer.start_at(until)
        self._begin_survey()

    def _begin_survey(self) -> None:
        self._surveyed_at = self._core.env.now
        self._total, self._is_outdated = None, False
        with self._request:
            self._survey(self._on_total)

    def _on_total(self, total: LocalCandidates) -> None:
        now = self._core.env.now
        if self._is_final(total) or now >= self._until or not self._request.is_awaited:
            self._stop_waiting()
            self._on_done(total)
            return
        self._total = total
        if self._is_outdated:
            self._schedule_after_write()
        if total.is_searching:
            self._survey_timer.start_within(SEARCH_INTERVAL_US)
        elif total.refused or total.is_full or total.backlog:
            self._survey_timer.start_within(RETRY_PAUSE_US)

    def _on_write(self, table_id: bytes) -> None:
        self._is_outdated = True
        if self._total is not None:
            self._schedule_after_write()

    def _schedule_after_write(self) -> None:
        self._survey_timer.start_by(max(self._core.env.now, self._surveyed_at + WAKE_INTERVAL_US))

    def _on_deadline(self) -> None:
        needs_survey = self._survey_timer.is_running
        self._stop_waiting()
        if self._total is None:
            return  # The running survey will end the request.
        if needs_survey:
            self._begin_survey()
            return
        with self._request:
            self._on_done(self._total)

    def _stop_waiting(self) -> None:
        self._survey_timer.close()
        self._deadline_timer.close()
        while self._table_ids:
            self._core.feature(TableActivity).unsubscribe(self._table_ids.pop(), self._on_write)
