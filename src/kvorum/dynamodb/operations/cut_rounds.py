"""Advances the cuts of transactions (``model/dynamodb_cuts.py``), in rounds of three steps.

1. **Close** all cuts before the current one. Each member of the primary region stores the current
   cut as a fence, so that it accepts no commit record of an earlier cut, and then waits until the
   entries in its Raft logs are applied. Unreachable members are replaced as leaders, and get the
   fence before any vote (``features/atomic/absent_members.py``, ``node_fences.py``).
2. **Wait** until the replication lag shows that the regions have what was written until then. If
   one secondary region has it and another is late, continue without the late one.
3. **Store** the next cut record.

Rounds run only while some transaction's undo values are still needed. Otherwise, the probes only
confirm that there is no such transaction, so that the reported lag stays low.

The first member of the primary region runs the rounds. The next two do so too while it makes no
progress, which is safe because step 3 is a compare-and-set. In a cluster with one region, a node
runs rounds only if it still has undo values from the time before a region was removed.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Final

from kvorum.base.durations import CURRENT_LAG
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.api_state import ApiState
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.store.cuts import read_cut_record, replace_cut_record
from kvorum.features.atomic.feature import AtomicTables
from kvorum.model.dynamodb_cuts import CutRecord
from kvorum.protocol.anti_entropy.lag_monitor import probe_interval_us
from kvorum.protocol.environment import first_request_number
from kvorum.protocol.timers import Timer
from kvorum.wire.messages.lag import CutProbe, CutReport

# During a round, the lag is checked this many times between two probes.
CHECKS_PER_PROBE: Final = 4


@dataclass(slots=True)
class _Round:
    """The closing of the cuts before ``record.cut``."""

    number: int
    record: CutRecord
    without: tuple[int, ...]  # The members that take no part.
    closed_by: set[int] = field(default_factory=set)
    closed_at: int | None = None


class CutRounds:
    """The rounds that this node runs under one topology."""

    def __init__(
        self, api: ApiState, catalog_id: bytes, probe_locally: Callable[[CutProbe], None]
    ) -> None:
        self._api = api
        self._node = node = api.runtime.node
        self._atomic = node.feature(AtomicTables)
        self._catalog_id = catalog_id
        self._probe_locally = probe_locally
        self._sources = self._atomic.absent.region_members
        self._members = [one.id for one in node.ring.topology.members if one.state != "lost"]
        self._numbers = count(first_request_number(node.env) + 1)
        self._record: CutRecord | None = None  # None until the first transaction.
        self._must_read = True
        self._is_calling = False
        self._round: _Round | None = None
        # The last report of each member, with its arrival time.
        self._reports: dict[int, tuple[CutReport, int]] = {}
        self._highest_fence = 0
        self._highest_used = 0  # No transaction has a higher cut, as far as the reports show.
        # For some cuts, a time before which no transaction had a higher cut.
        self._last_times: dict[int, int] = {}
        # By region: a failover to it reverts no transaction that was committed before this time.
        self._safe_at: dict[str, int] = {}
        # The times at which the cuts were closed that late regions still await.
        self._closed_at: dict[int, int] = {}
        self._others = [one for one in node.ring.topology.regions if one != node.ring.region]
        self._probe_at = 0
        self._timer = Timer(node.timers, self._tick)
        self._timer.start(0)

    def stop(self) -> None:
        self._timer.close()

    def _tick(self) -> None:
        now = self._node.env.now
        interval = probe_interval_us(self._members)
        is_probe_due = now >= self._probe_at
        if is_probe_due:
            self._update_round()
        if not self._is_calling:
            if self._must_read and is_probe_due:
                self._call(self._read)
            elif (current := self._round) is not None and current.closed_at is not None:
                self._advance_if_replicated(current.record, current.closed_at)
        if is_probe_due:
            self._probe_at = now + (2 * interval if self._round is None else interval)
            self._probe_all()
        self._timer.start(self._probe_at - now if not self._round else interval // CHECKS_PER_PROBE)

    # Steps 1 and 2.

    def _update_round(self) -> None:
        """Begin a round if one is needed, or begin again if other members are unreachable now."""
        without, record = self._atomic.absent.find(), self._record
        if without and record is None:
            self._must_read = True  # An unreachable member may have created the record.
        if record is None:
            return
        if without or not self._node.ring.remote_entries:
            # An unreachable member may have accepted commits. With one region, this object exists
            # only as long as undo values do.
            self._highest_used = max(self._highest_used, record.cut)
        if self._highest_used <= record.removable:
            self._round = None
        elif self._round is None or (self._round.record, self._round.without) != (record, without):
            self._round = _Round(next(self._numbers), record, without)

    def _replicated_at(self, regions: list[str]) -> int | None:
        """Return the time up to which some regions have all writes to atomic tables."""
        lags = [self._atomic.standby_lag.between(self._node.ring.region, one) for one in regions]
        if None in lags:
            return None
        return self._node.env.now - max([lag or 0 for lag in lags], default=0)

    def _has_writes(self, region: str, until: int) -> bool:
        replicated_at = self._replicated_at([region])
        return replicated_at is not None and replicated_at > until

    def _advance_if_replicated(self, record: CutRecord, closed_at: int) -> None:
        closed = record.cut - 1
        reached: dict[str, int | None] = {self._node.ring.region: closed}
        late: list[int] = []  # The cuts that the regions without progress await.
        is_useful = False
        for region in self._others:
            own = record.of_region(region)
            if self._has_writes(region, closed_at):
                reached[region] = closed
            elif self._has_writes(region, self._closed_at.get(own.awaited, closed_at)):
                reached[region] = own.awaited
            else:
                reached[region] = None
                late.append(own.awaited)
                continue
            is_useful = is_useful or own.confirmed < self._highest_used
        may_be_slow = closed in late and self._node.env.now - closed_at < CURRENT_LAG.us
        if not late or (is_useful and not may_be_slow):
            self._closed_at = {cut: self._closed_at.get(cut, closed_at) for cut in late}
            self._call(partial(self._advance, record, reached))

    def _update_safe_times(self, record: CutRecord) -> None:
        for region in self._others:
            confirmed = record.of_region(region).confirmed
            times = [time for cut, time in self._last_times.items() if cut <= confirmed]
            if times:
                self._safe_at[region] = max(*times, self._safe_at.get(region, 0))
        after, until = record.skipped()
        self._last_times = {
            cut: time
            for cut, time in self._last_times.items()
            if cut > record.removable and not after < cut <= until
        }

    def _probe_all(self) -> None:
        node, record, current = self._node, self._record or CutRecord(0, "", 0), self._round
        self._update_safe_times(record)
        all_replicated_at = self._replicated_at(self._others)
        for member in self._members:
            report, arrived_at = self._reports.get(member, (None, 0))
            safe_at, replicated_at = {}, None
            if report is not None:
                # As in the lag monitor, delays of messages can only make these times earlier.
                offset = report.reported_at - arrived_at
                safe_at = {region: time + offset for region, time in self._safe_at.items()}
                replicated_at = None if all_replicated_at is None else all_replicated_at + offset
            probe = CutProbe(
                sent_at=node.env.now,
                epoch=node.ring.epoch,
                catalog_id=self._catalog_id,
                cut=record.cut,
                removable=record.removable,
                skipped=record.skipped(),
                round=current.number if current and member in self._sources else 0,
                without=current.without if current else (),
                nonce=b"" if report is None else report.nonce,
                safe_at=safe_at,
                replicated_at=replicated_at,
            )
            if member == node.me:
                self._probe_locally(probe)
            else:
                node.env.send(member, probe)

    def on_report(self, member: int, report: CutReport) -> None:
        now, before = self._node.env.now, self._reports.get(member)
        is_outdated = before is not None and report.probe_sent_at < before[0].probe_sent_at
        if report.epoch != self._node.ring.epoch or is_outdated or report.probe_sent_at > now:
            return
        self._reports[member] = report, now
        cut = 0 if self._record is None else self._record.cut
        if max(report.fence, report.used) > max(cut, self._highest_fence):
            self._highest_fence = max(report.fence, report.used)
            self._must_read = True
        if member not in self._sources:
            return
        self._highest_used = max(self._highest_used, report.used)
        if before is None or before[0].nonce != report.nonce:
            # An earlier process of the member may have accepted commits, or lost its fence.
            self._must_read, self._round = True, None
        elif (current := self._round) is not None and report.closed == current.number:
            current.closed_by.add(member)
            expected = [one for one in self._sources if one not in current.without]
            if current.closed_at is None and current.closed_by.issuperset(expected):
                current.closed_at = now
        is_known = not (self._must_read or self._is_calling)
        if is_known and all(source in self._reports for source in self._sources):
            asked_at = min(self._reports[source][0].probe_sent_at for source in self._sources)
            self._note_last_time(self._highest_used, asked_at)

    def _note_last_time(self, cut: int, time: int) -> None:
        self._last_times[cut] = max(time, self._last_times.get(cut, time))

    # The cut record.

    def _call(self, steps: Callable[[ApiCall], Steps[None]]) -> None:
        def run(call: ApiCall) -> Steps[bytes]:
            try:
                yield from steps(call)
            except Failure:
                # The record's partition is unavailable. The growing lag shows that to operators.
                self._must_read, self._round = True, None
            finally:
                self._is_calling = False
            return b""

        self._is_calling = True
        call = ApiCall(self._api, run)
        call.is_rate_limited = False
        self._api.runtime.defer(call.begin)

    def _read(self, call: ApiCall) -> Steps[None]:
        self._must_read, began_at = False, call.env.now
        self._record = record = yield from read_cut_record(call, not call.node.ring.remote_entries)
        cut = 0 if record is None else record.cut
        self._highest_used = max(self._highest_used, cut)
        self._note_last_time(cut, began_at)

    def _advance(
        self, record: CutRecord, reached: dict[str, int | None], call: ApiCall
    ) -> Steps[None]:
        began_at, following = call.env.now, record.advanced(reached, self._highest_fence)
        is_stored = yield from replace_cut_record(call, record, following)
        self._round = None
        if is_stored:
            self._record = following
            self._note_last_time(record.cut, began_at)
            self._probe_at = 0
        else:
            self._must_read = True
