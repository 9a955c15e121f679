"""Advances the cuts of transactions (``model/dynamodb_cuts.py``), in rounds of three steps.

1. **Close** all cuts before the current one. Each member of the primary region stores the current
   cut as a fence, so that it accepts no commit record of an earlier cut, and then waits until the
   entries in its Raft logs are applied. Unreachable members are replaced as leaders, and get the
   fence before any vote (``features/atomic/absent_members.py``, ``node_fences.py``).
2. **Wait** until the replication lag shows that all regions have what was written until then.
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
        # A failover reverts no transaction that was committed before this time.
        self._safe_at: int | None = None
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
            elif self._round is not None and self._is_replicated(self._round):
                self._call(partial(self._advance, self._round.record))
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

    def _replicated_at(self) -> int | None:
        """Return the time up to which all regions have all writes to atomic tables."""
        ring = self._node.ring
        others = [region for region in ring.topology.regions if region != ring.region]
        lags = [self._atomic.standby_lag.between(ring.region, region) for region in others]
        if None in lags:
            return None
        return self._node.env.now - max([lag or 0 for lag in lags], default=0)

    def _is_replicated(self, current: _Round) -> bool:
        if current.closed_at is None or (replicated_at := self._replicated_at()) is None:
            return False
        return replicated_at > current.closed_at

    def _probe_all(self) -> None:
        node, record, current = self._node, self._record, self._round
        removable = 0 if record is None else record.removable
        for cut in [cut for cut in self._last_times if cut <= removable]:
            self._safe_at = max(self._last_times.pop(cut), self._safe_at or 0)
        times = self._safe_at, self._replicated_at()
        for member in self._members:
            report, arrived_at = self._reports.get(member, (None, 0))
            # As in the lag monitor, delays of messages can only make these times earlier.
            safe_at, replicated_at = [
                None if report is None or time is None else report.reported_at - arrived_at + time
                for time in times
            ]
            probe = CutProbe(
                sent_at=node.env.now,
                epoch=node.ring.epoch,
                catalog_id=self._catalog_id,
                cut=0 if record is None else record.cut,
                removable=removable,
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

    def _advance(self, record: CutRecord, call: ApiCall) -> Steps[None]:
        began_at, following = call.env.now, record.advanced(self._highest_fence)
        is_stored = yield from replace_cut_record(call, record, following)
        self._round = None
        if is_stored:
            self._record = following
            self._note_last_time(record.cut, began_at)
            self._probe_at = 0
        else:
            self._must_read = True
