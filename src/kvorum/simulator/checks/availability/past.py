"""Remembers the earlier events that can explain the outcome of a call, apart from troubles."""

from collections import defaultdict
from typing import Any

from kvorum.client.ops.requests import Put
from kvorum.client.results import Found, Stored
from kvorum.errors import KvorumError, OutcomeUnknown
from kvorum.model.cluster.topology import Topology
from kvorum.simulator.checks.availability.calls import Call
from kvorum.simulator.checks.availability.judged_world import JudgedWorld
from kvorum.simulator.runtime.troubles import ONGOING

Record = tuple[str, bytes, bytes]  # A table, a partition key and a sort key.


def record_of(put: Put[Any]) -> Record:
    return put.table, put.partition_key, put.sort_key


class Past:
    """The topologies, calls and changes of tables of one run."""

    def __init__(self, world: JudgedWorld) -> None:
        self._world = world
        self._topologies = [(0, world.founding)]  # Each with the time at which it was decided.
        # For each call with one request: until when it may occupy a node, or delay later writes.
        self.busy_until: dict[Call, int] = {}
        self.writes: defaultdict[Record, list[Call]] = defaultdict(list)
        self.item_writes: defaultdict[str, list[Call]] = defaultdict(list)  # By DynamoDB item.
        # By client host, table and partition key: the coordinators of writes to fallback nodes.
        self.hinted_by: defaultdict[tuple[int, str, bytes], set[int]] = defaultdict(set)
        self.received_at: dict[bytes, int] = {}  # When a client first received each context.
        self.dropped_at: dict[str, int] = {}  # When the latest drop of each table began.
        self.rate_limited: set[str] = set()  # The tables that a workload has given a rate limit.

    def on_topology(self, topology: Topology) -> None:
        self._topologies.append((self._world.schedule.now, topology))

    def on_begin(self, call: Call) -> None:
        self.busy_until[call] = ONGOING
        if isinstance(call.request, Put):
            self.writes[record_of(call.request)].append(call)

    def on_sent(self, put_id: bytes, member: int) -> None:
        """Record that a client has sent an attempt of a put to a member."""
        for call in reversed(self.busy_until):
            if call.request is not None and call.request.put_id == put_id:
                call.sent_to.add(member)
                return

    def on_end(self, call: Call, error: KvorumError | None) -> None:
        request, world = call.request, self._world
        if request is None:
            return
        timeout_at = call.began + world.plan.client_timeout
        is_in_doubt = isinstance(error, OutcomeUnknown)
        self.busy_until[call] = max(world.schedule.now, timeout_at if is_in_doubt else 0)
        if isinstance(request.result, Found | Stored):
            self.received_at.setdefault(request.result.context, world.schedule.now)
        if isinstance(request, Put) and request.error is None and request.outcome().fallbacks_acked:
            holders = self.hinted_by[call.client.host, request.table, request.partition_key]
            holders.add(request.outcome().coordinator)

    def topologies(self, since: int) -> list[Topology]:
        """Return those that were the newest at some time, and those that nodes still use."""
        replaced_at = [at for at, _ in self._topologies[1:]] + [ONGOING]
        newest = [
            topology
            for (_, topology), until in zip(self._topologies, replaced_at, strict=True)
            if until >= since
        ]
        in_use = {one.node.ring.epoch: one.node.ring.topology for one in self._world.running}
        return [*(one for one in in_use.values() if one not in newest), *newest]
