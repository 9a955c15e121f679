"""Decides which of the causes in ``causes.py`` apply to a call."""

from collections.abc import Callable
from functools import cached_property
from typing import Final

from kvorum.base.durations import WITNESS_WAIT
from kvorum.client.ops.control_requests import GetAfter
from kvorum.client.ops.requests import RETRY_ATTEMPT_TIMEOUT_US, Put
from kvorum.errors import KvorumError
from kvorum.model.quorum import Resolution
from kvorum.model.table_options import MAX_SIBLINGS
from kvorum.simulator.checks.availability.calls import Call
from kvorum.simulator.checks.availability.causes import Cause
from kvorum.simulator.checks.availability.health import DELAYS, RECOVERY_US, Health, is_long
from kvorum.simulator.checks.availability.judged_world import JudgedWorld
from kvorum.simulator.checks.availability.needs import Majority
from kvorum.simulator.checks.availability.past import Past, record_of
from kvorum.simulator.checks.availability.situation import Situation
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.runtime.troubles import ONGOING, Period, Trouble

# A client or a node may send a request to a node for this long after that node has become silent.
NOTICE_US: Final = 2 * SECOND
REMOTE_READ_US: Final = SECOND // 2  # How long a node waits for another region to stand in.
# The troubles that leave reads alone. A node that cannot write at all may be unable to enter a
# round of tombstone removal that has just begun, and cannot serve that partition until it has.
OF_WRITES: Final = (Trouble.FULL_DISK, Trouble.LATE_SYNC)
SILENCING: Final = (Trouble.DOWN, Trouble.CUT, Trouble.RESET, Trouble.LATE_DELIVERY)
UNFIT: Final = (Trouble.BAD_DISK, Trouble.DAMAGED, Trouble.WRONG_CLOCK, Trouble.LATE_SYNC)
# The messages that a call may need in sequence, if it connects, is forwarded and reads first.
HOPS_MAX: Final = 12
SYNCS_MAX: Final = 3
HINT_OVERHEAD_BYTES: Final = 300  # An upper bound on a hint's key, clock and addresses.


class Diagnosis:
    """The possible causes of one call's error or delay."""

    def __init__(self, world: JudgedWorld, past: Past, call: Call, since: int) -> None:
        """Consider the period from ``since`` until now."""
        self._world = world
        self._past = past
        self.call = call
        since -= call.settle_us
        topologies = past.topologies(since - world.plan.stretched(RECOVERY_US))
        self.situation = Situation(world, call, since, topologies)
        self._now = world.schedule.now
        self._notice_us = world.plan.stretched(NOTICE_US)
        self._timeout_us = min(
            world.plan.client_timeout, world.plan.config.request_timeout_ms * 1000
        )
        self._is_slow = self._now - call.began >= min(self._timeout_us // 2, SECOND)

    def cause_of(self, error: type[KvorumError]) -> Cause | None:
        """Return the first cause that explains a class of error, and applies to the call."""
        situation, table = self.situation, self.call.table
        tests: dict[Cause, Callable[[], object]] = {
            Cause.NO_NODE: lambda: not situation.reached(self._silences),
            Cause.TOO_FEW_DISKS: self._lacks_only_disks,
            Cause.FULL_BUFFER: lambda: self._lacks_node_with(Trouble.AT_LIMIT, Trouble.FULL_DISK),
            Cause.TOO_FEW_NODES: lambda: not self.is_served,
            Cause.UNFIT_NODE: lambda: self._lacks_node_with(*UNFIT),
            Cause.FUTURE_TIMESTAMP: self._may_meet_future_timestamp,
            Cause.STARTING: lambda: not self.is_served and self._has_started(situation.members),
            Cause.STARTING_ALONE: self._has_owner_started_alone,
            Cause.EMPTY_REPLICAS: self._has_only_empty_owners,
            Cause.INTERRUPTED: self._is_interrupted,
            Cause.DEADLINE: self._may_miss_deadline,
            Cause.PAGE: self._may_page_await_silent_node,
            Cause.ELECTION: self._may_await_election,
            Cause.QUEUED: self._is_queued,
            Cause.SEARCH: self._may_search_for_owners,
            Cause.SHORT_TIMEOUT: self._has_too_short_timeout,
            Cause.OWN_HINTED_WRITE: self._needs_own_hinted_write,
            Cause.AWAITED_WRITE: self._may_await_unreachable_write,
            Cause.LOST_REGION: self._is_region_declared_lost,
            Cause.FULL_HINTS: self._lacks_room_for_hint,
            Cause.MANY_REQUESTS: self._has_many_requests,
            Cause.MANY_SIBLINGS: self._has_many_siblings,
            Cause.CONTENDED_ITEM: self._has_waited_for_item,
            Cause.RATE_LIMIT: lambda: table in self._past.rate_limited,
            Cause.DROPPING: self._overlaps_drop,
            Cause.CONDITION: self._may_meet_other_write,
            Cause.OWN_QUORUM: self._has_too_large_quorum,
            Cause.DROPPED: lambda: table in self._past.dropped_at,
            Cause.LOST_TABLE: self._may_have_lost_table,
        }
        fitting = [cause for cause in tests if issubclass(error, cause.errors)]
        return next((cause for cause in fitting if tests[cause]()), None)

    # The nodes that the call needs.

    def _counts(self, period: Period) -> bool:
        """Return whether a trouble makes its node or link unusable for this call."""
        trouble, call = period.trouble, self.call
        # An atomic read may have to elect a leader, which writes.
        if trouble is Trouble.NO_DATA or (
            trouble in OF_WRITES and not (call.writes or self._is_atomic)
        ):
            return False
        # A short delay explains only a timeout.
        return trouble not in DELAYS or is_long(period) or self._is_slow

    def _silences(self, period: Period) -> bool:
        return period.trouble in SILENCING and self._counts(period)

    @cached_property
    def _is_atomic(self) -> bool:
        return any(isinstance(need, Majority) for need in self.call.needs)

    @cached_property
    def is_served(self) -> bool:
        """Whether the nodes that the call needs have been healthy."""
        return self.situation.is_served(self._counts)

    def _lacks_only_disks(self) -> bool:
        return not self.is_served and self.situation.is_served(self._counts, needs_disks=False)

    def _lacks_node_with(self, *troubles: Trouble) -> bool:
        """Return whether the call needs a node that has one of these troubles.

        Fallback nodes take a write only from an owner, or if no owner responds.
        """
        situation = self.situation
        with_owner = any(situation.is_served(self._counts, [one]) for one in situation.owners)
        # Any owner of an atomic key can be its leader.
        if self.is_served and with_owner and not self._is_atomic:
            return False
        members = situation.owners if self.is_served else situation.members
        periods = [period for member in members for period in situation.health.of_node(member)]
        return any(one.trouble in troubles and self._counts(one) for one in periods)

    def _has_only_empty_owners(self) -> bool:
        """Return whether the owners must first learn from others which tombstones were removed.

        Requests wait for that, unless the other nodes are unavailable.
        """
        if not (
            self._is_slow
            or any(map(self._counts, self.situation.troubles(self._world.all_machines)))
        ):
            return False
        of_node = self.situation.health.of_node
        for need in self.call.needs:
            for replicas in self.situation.replicas(need):
                periods = [of_node(owner) for owner in self.situation.ids(replicas.owners)]
                is_empty = [any(one.trouble is Trouble.NO_DATA for one in own) for own in periods]
                is_sick = [any(map(self._counts, own)) for own in periods]
                if any(is_empty) and all(map(max, is_empty, is_sick)):
                    return True
        return False

    # Failures that nobody could have avoided in time.

    def _is_news(self, period: Period) -> bool:
        """Return whether a trouble counts, and is not an outage that everybody knew of."""
        is_outage = period.trouble in (Trouble.DOWN, Trouble.CUT) and period.ended == ONGOING
        is_known = is_outage and period.began < self.call.began - self._notice_us
        return self._counts(period) and not is_known

    def _has_news(self) -> bool:
        return any(map(self._is_news, self.situation.troubles(self.situation.members)))

    def _is_interrupted(self) -> bool:
        """Return whether a write went to a node that then failed, or lost the nodes it needs."""
        situation, put = self.situation, self.call.request
        if not self.call.writes:
            return False
        if not isinstance(put, Put):
            return self._has_news()
        carriers = self.call.sent_to
        if put.is_checked_by_timestamp or not carriers <= situation.owners:
            carriers = carriers | situation.owners | situation.fallbacks  # It was forwarded.
        if not all(situation.is_served(self._counts, [one]) for one in carriers):
            carriers = carriers | situation.owners | situation.fallbacks
        troubles = filter(self._is_news, situation.troubles(carriers))
        if put.repeatable and not put.is_checked_by_timestamp and self._own_writes() == [self.call]:
            # Such a put moves to another node as soon as it can.
            return any(one.changed_at >= self._now - self._notice_us for one in troubles)
        return any(True for _ in troubles)

    def _may_miss_deadline(self) -> bool:
        """An attempt that can move, or that a later write has overtaken, must start in time."""
        is_delayed = self._now - self.call.began >= RETRY_ATTEMPT_TIMEOUT_US
        if not (self.call.writes and (is_delayed or len(self._own_writes()) > 1)):
            return False
        return (
            not self.is_served
            or self._is_interrupted()
            or self._may_await_election()
            or self._has_too_short_timeout()
        )

    def _may_page_await_silent_node(self) -> bool:
        """A page goes to another node only after a second, because it may take that long."""
        if not (self.call.is_page and self._is_slow):
            return False
        troubles = self.situation.troubles(self.situation.members)
        is_second_try = self._now - self.call.began < 2 * self._world.plan.stretched(SECOND)
        return self._has_news() or (is_second_try and any(map(self._counts, troubles)))

    def _may_search_for_owners(self) -> bool:
        """A write spends up to a second more on finding its owners before it does without them."""
        call, plan, is_served = self.call, self._world.plan, self.situation.is_served
        allowed_us = 2 * SECOND + REMOTE_READ_US * len(call.sent_to) * bool(plan.regions)
        if not self._is_slow or self._now - call.began >= plan.stretched(allowed_us):
            return False
        has_detoured = len(call.sent_to) > 1 and not all(
            is_served(self._counts, [one]) for one in call.sent_to
        )
        return has_detoured or not is_served(self._counts, needs=call.preferred)

    def _may_await_election(self) -> bool:
        if not self._is_atomic:
            return False
        if self.situation.has_new_primary_region:
            return True
        troubles = filter(self._counts, self.situation.troubles(self.situation.owners))
        # A node that has just started does not vote while another owner is unreachable.
        is_abstaining = self._has_started(self.situation.owners)
        return any(is_abstaining or self._is_news(one) for one in troubles)

    def _has_started(self, members: set[int]) -> bool:
        """Return whether one of these nodes may still wait for its peers after its start."""
        machines = self._world.all_machines
        since = self.call.began - WITNESS_WAIT.us - RECOVERY_US
        return any(machines[member].started_at > since for member in members & machines.keys())

    def _has_owner_started_alone(self) -> bool:
        """Such a node waits for a peer's clock, and the others cannot reach it."""
        alone = [
            set(nodes) for nodes in self.situation.health.groups(self._counts) if len(nodes) == 1
        ]
        return len(self._world.machines) > 1 and any(
            self._has_started(node) and self.situation.is_served(self._counts, node)
            for node in alone
        )

    def _may_await_unreachable_write(self) -> bool:
        """Any node may have the only replica of a write in the context of ``get(after=...)``."""
        get, world = self.call.request, self._world
        if not isinstance(get, GetAfter):
            return False
        health = Health(world, self._past.received_at.get(get.query.context, 0) - self._timeout_us)
        return any(map(self._counts, health.among(world.all_machines, self.call.client.host)))

    def _may_meet_future_timestamp(self) -> bool:
        put, world = self.call.request, self._world
        is_lww = isinstance(put, Put) and put.resolution is Resolution.LWW
        return is_lww and world.exemptions.use(world.expiry.uncorrectable_clocks)

    def _may_meet_other_write(self) -> bool:
        put = self.call.request
        if not (isinstance(put, Put) and put.is_checked_by_timestamp):
            return False
        return len(self._past.writes[record_of(put)]) > 1

    def _has_too_large_quorum(self) -> bool:
        sizes = [
            len(one.owners) for need in self.call.needs for one in self.situation.replicas(need)
        ]
        return self.call.own_quorum > min(sizes, default=0)

    def _has_too_short_timeout(self) -> bool:
        hosts = (*self.situation.owners, *self.situation.contacts, self.call.client.host)
        plan = self._world.plan
        hop_us = max(plan.distance(one, other) for one in hosts for other in hosts)
        hop_us += 2 * plan.delay + plan.gather
        needed_us = HOPS_MAX * hop_us + SYNCS_MAX * plan.disk_delay
        return self._is_slow and needed_us >= min(self._timeout_us, SECOND)

    def _is_region_declared_lost(self) -> bool:
        machines = self._world.all_machines
        return self.situation.has_new_loss_of_region or any(
            machines[one].is_declared_lost for one in self.situation.members if one in machines
        )

    # The client's other writes.

    def _own_writes(self) -> list[Call]:
        """Return the client's writes of the same record that overlap this one, and this one."""
        call = self.call
        writes = self._past.writes[record_of(call.request)] if isinstance(call.request, Put) else []
        busy_until = self._past.busy_until
        return [
            one for one in writes if one.client is call.client and busy_until[one] >= call.began
        ]

    def _is_queued(self) -> bool:
        """Return whether an earlier write, which is judged by itself, has left too little time."""
        writes = self._own_writes()
        earlier = writes[: writes.index(self.call)] if writes else []
        turn_at = max([self._past.busy_until[write] for write in earlier], default=0)
        if turn_at - self.call.began < RETRY_ATTEMPT_TIMEOUT_US:
            return False
        return turn_at > self._now - self._world.plan.stretched(RECOVERY_US)

    def _needs_own_hinted_write(self) -> bool:
        call, request = self.call, self.call.request
        if request is None or call.writes:
            return False
        holders = self._past.hinted_by[call.client.host, request.table, request.partition_key]
        return any(not self.situation.is_served(self._counts, [holder]) for holder in holders)

    # Limits. The amounts are upper bounds, which the simulator counts itself.

    def _lacks_room_for_hint(self) -> bool:
        put, world, config = self.call.request, self._world, self._world.plan.config
        if not self.call.writes or self.situation.is_served(self._counts, uses_fallbacks=False):
            return False
        stored = max([one.node.hints.bytes for one in world.running], default=0)
        values = [
            len(write.request.value) + HINT_OVERHEAD_BYTES
            for write in (self._past.writes[record_of(put)] if isinstance(put, Put) else [])
            if isinstance(write.request, Put)
        ]
        needed = stored + sum(values) + HINT_OVERHEAD_BYTES
        return needed > min(config.hint_bytes_max, config.hint_bytes_per_peer_max)

    def _has_many_requests(self) -> bool:
        """Return whether that many attempts may have been open at once.

        A slow call is sent again and again, and a node works on each attempt until its timeout.
        """
        config = self._world.plan.config
        timeout_us = config.request_timeout_ms * 1000
        loads = []  # The beginning and end of each call, and its number of open attempts.
        for call, until in self._past.busy_until.items():
            repeats = (
                min(min(until, self._now) - call.began, timeout_us) // RETRY_ATTEMPT_TIMEOUT_US
            )
            end = until + timeout_us * bool(repeats)
            if end >= self.call.began:
                loads.append((max(call.began, self.call.began), end, 1 + repeats))
        return any(
            sum(count for began, end, count in loads if began <= moment <= end)
            > config.requests_in_flight_max
            for moment, _, _ in loads
        )

    def _has_many_siblings(self) -> bool:
        put = self.call.request
        if not isinstance(put, Put):
            return False
        writes = self._past.writes[record_of(put)]
        return sum(len(write.sent_to) for write in writes) > MAX_SIBLINGS

    def _has_waited_for_item(self) -> bool:
        """A DynamoDB write waits for other writes of its item for half of the nodes' timeout."""
        call, timeout_us = self.call, self._world.plan.config.request_timeout_ms * 1000
        return self._now - call.began >= timeout_us // 2 and any(
            other is not call and other.began >= call.began - timeout_us
            for item in call.items
            for other in self._past.item_writes[item]
        )

    def _may_have_lost_table(self) -> bool:
        world, table = self._world, self.call.table
        contacts = [
            world.all_machines[one] for one in self.situation.contacts if one in world.all_machines
        ]
        exemptions = [world.data_loss.of_table(table), *map(world.data_loss.of_denial, contacts)]
        return bool(table) and any(map(world.exemptions.use, exemptions))

    def _overlaps_drop(self) -> bool:
        """Return whether some nodes may know of the table's drop, while others do not."""
        began = self._past.dropped_at.get(self.call.table)
        if began is None:
            return False
        plan, members = self._world.plan, list(self._world.machines)
        is_recent = self.call.began < began + plan.client_timeout + plan.stretched(RECOVERY_US)
        return is_recent or any(map(self._counts, self.situation.troubles(members)))
