"""Checks that an operation completes promptly whenever enough nodes are reachable.

A client is *entitled* to service while it continuously reaches a running node that in turn reaches
as many nodes as the operation needs. For a get that is not sloppy, these must be owners of its key.
The operation must complete within ``LIMIT_US`` of the latest of three times: when the client became
entitled, when the operation began, and when the last failure occurred anywhere. This means that no
operation may wait for the failure detector. An operation that needs three nodes may take twice as
long, because it may be forwarded repeatedly to nodes that reach only one other node, each of which
waits for its connections. If there is such a node, a put that may move is excused for a third
period, because its first attempts expire during these waits.
One more period is also allowed for a put that needs fallback nodes, because it first looks for
owners, and for a read shortly after a failure, because it may wait for a node with hints.

An operation that was entitled from its start must not be refused for lack of nodes either. Its
coordinator has to wait until its connections are reestablished. Only a get that needs particular
owners is refused at once in an outage, so it is entitled ``LIMIT_US`` later.

A put that was sent to an unreachable node is in doubt, and may have to wait for that node, because
data sent before a failure can arrive seconds later. A put is therefore checked only if it was
entitled from its start, nothing has failed since shortly before, and the client had not just heard
from the unreachable node. Otherwise ``checks/availability/`` limits its wait to the failure of the
node to which it was sent. A client's writes of one key keep their order, so the time of a put
counts from the end of the client's previous write of the key, which is checked by itself. A write
with an unknown outcome ends at its timeout.

A client reads its own writes. Its get may therefore be refused if fallback nodes have acknowledged
its write of that key, and the write's coordinator does not reach enough owners.

If only one direction of a path was cut, TCP backoff can delay the blocked data for as long again as
the cut lasted, and the other side cannot distinguish this from a busy node. Such a path counts as
restored only after that time.

A starting node that cannot reach all others may wait up to ``REAP_REPORT_WAIT`` for its replicas
to be confirmed. Until then it entitles no client, and a put that it has received may wait there.

Operations on atomic tables may take longer, because they may need an election. Their puts can be
resent, and so have no excuse. A DynamoDB call may need an election in several partitions. Each of
its attempts must end in time, and without a server error, while only one other node is unreachable.
A node that starts meanwhile may delay it for ``WITNESS_WAIT``, because it does not vote until then.

Only plans with ``prompt`` set are checked, because their disks, network and processes are fast.
The limit applies to the default durations, and grows with scaled ones.
"""

from typing import TYPE_CHECKING, Final, NamedTuple

from kvorum.base.durations import FREEZE_BACKLOG, REAP_REPORT_WAIT, WITNESS_WAIT
from kvorum.base.probes import probe
from kvorum.client.core.node_connection import IDLE_AFTER_US
from kvorum.client.ops.requests import Get, Put
from kvorum.errors import OutcomeUnknown, QuorumNotMet
from kvorum.model.key_hashing import engine_key
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.runtime.troubles import Trouble
from kvorum.wire.client_frames import READ_FIRST

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World
    from kvorum.simulator.workloads.key_value import SimulatedClient, WorkloadOperation

# The time within which an operation must complete. It is long enough to try three unresponsive
# nodes in a row.
LIMIT_US: Final = 500_000
ATOMIC_LIMIT_US: Final = 2 * LIMIT_US
DYNAMODB_LIMIT_US: Final = 3 * LIMIT_US
# Interval at which the checker samples which hosts can reach each other.
SAMPLE_INTERVAL_US: Final = 5_000
FAILURE_NOTICED_US: Final = SECOND  # Time within which all nodes notice a failure.
DYNAMODB_READS: Final = ("GetItem", "BatchGetItem", "Query", "Scan", "GetRecords")
NEVER: Final = 1 << 62


class _Quorum(NamedTuple):
    """How many of which members an operation needs."""

    size: int
    members: tuple[int, ...]


class LivenessChecker:
    """Checks the latency of operations during network partitions and node failures."""

    def __init__(self, world: "World") -> None:
        self._world = world
        # By host and member: since when the host has been able to reach the member, or ``NEVER``.
        self._reachable_since: dict[tuple[int, int], int] = {}
        # By client host and quorum: since when the client has been able to reach that quorum
        # through one coordinator. This cache is cleared whenever reachability is sampled.
        self._entitled: dict[tuple[int, _Quorum], int] = {}
        self._failed_at = 0  # When a node last became unreachable.
        # By host and member: since when traffic between the two has been blocked in only one
        # direction.
        self._half_cut: dict[tuple[int, int], int] = {}
        # When a running node was last seen to reach fewer than two other nodes.
        self._stranded_at = -NEVER
        self._paused: set[int] = set()  # The members that were paused at the last sample.
        # When each member was last seen without a running process.
        self._down_at: dict[int, int] = {}
        # For each member: the last time at which it was seen waiting, during startup, for its peers
        # to confirm that its replicas are not stale. The member is allowed to delay requests during
        # that wait.
        self._waited_at: dict[int, int] = {}
        self._abstained_at = -NEVER  # When a starting node was last allowed to withhold its votes.
        # For each member: the error of its clock, and when the clock last jumped far ahead.
        self._clock_errors: dict[int, int] = {}
        self._jumped_at: dict[int, int] = {}
        self._reported: dict[WorkloadOperation, None] = {}
        # For each pending put: when it was last seen behind an earlier write of its key.
        self._queued_at: dict[WorkloadOperation, int] = {}
        # By client host and record: the timeout of the last write with an unknown outcome.
        self._in_doubt_until: dict[tuple[int, str], int] = {}
        # By client host, table and partition key: the coordinator of the last write that needed
        # fallback nodes.
        self._hinted_by: dict[tuple[int, str, bytes], int] = {}
        self._sample()

    def _sample(self) -> None:
        """Check the pending operations, and then sample which hosts can reach each other."""
        world = self._world
        if world.healed:
            return
        for client in world.clients:
            for operation in client.pending:
                self._check(operation)
        self._entitled.clear()
        now = world.schedule.now
        members = world.machines
        for host in (*members, *(client.host for client in world.clients)):
            for member, machine in members.items():
                outbound_ok = world.network.path(host, member).cuts == 0
                inbound_ok = world.network.path(member, host).cuts == 0
                up = (
                    machine.process is not None
                    and not machine.paused
                    and outbound_ok
                    and inbound_ok
                )
                half_cut = self._half_cut.pop((host, member), now)
                if outbound_ok != inbound_ok:
                    self._half_cut[host, member] = half_cut
                since = self._reachable_since.get((host, member), 0 if now == 0 else NEVER)
                if not up:
                    self._reachable_since[host, member] = NEVER
                    if since != NEVER:
                        self._failed_at = now
                elif since == NEVER:
                    self._reachable_since[host, member] = now + now - half_cut
        for member, machine in members.items():
            self._sample_clock(member)
            reached = sum(self._reachable_since[member, other] <= now for other in members)
            if machine.process is not None and not machine.paused and reached < 3:
                self._stranded_at = now
            is_starting = machine.started_at > 0 and now - machine.started_at <= WITNESS_WAIT.us
            if is_starting and machine.process is not None and reached < len(members):
                self._abstained_at = now
            if machine.paused:
                self._paused.add(member)
            elif member in self._paused:
                self._paused.remove(member)
                if any(self._reachable_since[member, other] == NEVER for other in members):
                    self._failed_at = now  # It could not notice that failure during its pause.
            if machine.process is None:
                self._down_at[member] = now
            elif (
                machine.process.node.partitions.verifying
                and now - self._down_at.get(member, 0) <= REAP_REPORT_WAIT.us
                and any(self._reachable_since[member, other] == NEVER for other in members)
            ):
                self._waited_at[member] = now
        world.schedule.after(SAMPLE_INTERVAL_US, self._sample)

    def _sample_clock(self, member: int) -> None:
        world = self._world
        error_us = world.machines[member].clock_error
        if error_us - self._clock_errors.get(member, 0) > world.plan.config.retry_window_ms * 1000:
            self._jumped_at[member] = world.schedule.now
        self._clock_errors[member] = error_us

    def _entitled_since(self, client: "SimulatedClient", quorum: _Quorum) -> int:
        """Return the time since which the client has been able to reach a quorum through a node."""
        best = self._entitled.get((client.host, quorum))
        if best is None:
            best = self._entitled[client.host, quorum] = self._find_entitled_since(client, quorum)
        return best

    def _find_entitled_since(
        self, client: "SimulatedClient", quorum: _Quorum, excuses_starts: bool = True
    ) -> int:
        best, host, needed = NEVER, client.host, quorum.size
        for member in quorum.members:
            if client.only and member != client.only:
                continue
            reached = sorted(
                self._reachable_since.get((member, other), NEVER)
                for other in quorum.members
                if other != member
            )
            others = reached[needed - 2] if needed > 1 else 0
            serves = self._waited_at.get(member, 0) if excuses_starts else 0
            best = min(best, max(self._reachable_since.get((host, member), NEVER), others, serves))
        return best

    def on_end(self, operation: "WorkloadOperation") -> None:
        """Check an operation that has completed."""
        if self._world.healed:
            return
        self._check(operation)
        self._reported.pop(operation, None)
        self._queued_at.pop(operation, None)
        put, host = operation.request, operation.client.host
        if not isinstance(put, Put) or operation.table.atomic:
            return
        if isinstance(put.error, OutcomeUnknown):
            self._in_doubt_until[host, operation.name] = put.deadline
        elif put.error is None:
            stored = put.outcome()
            if stored.fallbacks_acked and stored.primaries_acked < (
                put.options.w or operation.table.w
            ):
                self._hinted_by[host, put.table, put.partition_key] = stored.coordinator

    def _needs_own_hinted_write(self, operation: "WorkloadOperation", quorum: _Quorum) -> bool:
        """Return whether a get must include a write whose coordinator lacks a read quorum."""
        get = operation.request
        if not isinstance(get, Get):
            return False
        holder = self._hinted_by.get((operation.client.host, get.table, get.partition_key))
        if holder is None:
            return False
        since = operation.started_at - self._world.plan.stretched(LIMIT_US)
        reached = [self._reachable_since.get((holder, one), NEVER) for one in quorum.members]
        return sum([at <= since for at in reached]) < quorum.size

    def _is_served_since(self, host: int, member: int, time: int) -> bool:
        """Return whether a member was reachable, and all nodes but one have reached each other."""
        machines = self._world.machines

        def is_lost(a: int, b: int) -> bool:
            # A crash or a whole restart can fall between two samples.
            since = max(self._reachable_since.get((a, b), NEVER), machines[b].started_at)
            lacks_data = any(
                one.trouble is Trouble.NO_DATA and one.ended > time
                for one in machines[b].troubles.periods
            )
            return since > time or machines[b].process is None or lacks_data

        lost = [(a, b) for a in machines for b in machines if is_lost(a, b)]
        return not is_lost(host, member) and any(
            all(other in pair for pair in lost) for other in machines if other != member
        )

    def on_dynamodb_attempt(self, host: int, member: int, began: int, name: str, ok: bool) -> None:
        """Check one attempt at a DynamoDB call. ``ok`` is False after a server error or timeout."""
        now, limit_us = self._world.schedule.now, self._world.plan.stretched(DYNAMODB_LIMIT_US)
        took = now - began
        is_late = took > limit_us
        if (is_late or not ok) and self._is_served_since(host, member, began - FAILURE_NOTICED_US):
            if ok and now - self._abstained_at <= limit_us:
                self._world.exemptions.use(Exemption.STARTING_NODE)
                return
            jumped_at = self._jumped_at.get(member)
            self._sample_clock(member)  # It may have jumped since the last sample.
            if self._jumped_at.get(member) != jumped_at:
                probe("checker.clock_jumped_between_samples")
            # Reads fail only until the node has compared its clock with those of its peers.
            refusal_us = LIMIT_US if name in DYNAMODB_READS else FREEZE_BACKLOG.us + SECOND
            refuses_until = self._jumped_at.get(member, -NEVER) + refusal_us
            self._world.fail_unless(
                Exemption.CLOCK_JUMP.when(not is_late and began < refuses_until),
                "",
                f"not prompt: {name} has {'ended' if ok else 'failed'} on member {member} after "
                f"{took // 1000} ms although a majority is reachable",
            )

    def _went_to_recently_seen_node(self, client: "SimulatedClient", put: Put) -> bool:
        """Return whether the put went to an unreachable node that had responded shortly before."""
        contact = put.connection
        return (
            contact is not None
            and self._reachable_since.get((client.host, contact.member)) == NEVER
            and put.sent_at - contact.last_received_at < IDLE_AFTER_US
        )

    def _check(self, operation: "WorkloadOperation") -> None:
        request, members = operation.request, tuple(self._world.machines)
        if isinstance(request, Put):
            needed = request.options.w or operation.table.w
            if request.flags & READ_FIRST and not operation.table.sloppy:
                needed = max(needed, operation.table.r)
        elif isinstance(request, Get):
            needed = request.r or operation.table.r
            if not (operation.table.atomic or operation.table.sloppy_reads):
                members = self._owners_for(request)
        else:
            return
        quorum = _Quorum(needed, members)
        since = self._entitled_since(operation.client, quorum)
        if 0 < since < NEVER and len(members) < len(self._world.machines):
            since += self._world.plan.stretched(LIMIT_US)
        if operation.started_at >= since and isinstance(request.error, QuorumNotMet):
            took = self._world.schedule.now - since
            self._world.fail_unless(
                Exemption.OWN_HINTED_WRITE.when(self._needs_own_hinted_write(operation, quorum)),
                "",
                f"refused: {operation.kind} {operation.name} of {operation.client.name} failed "
                f"although {needed} nodes have been reachable for {took // 1000} ms: "
                f"{request.error}",
            )
        is_atomic = operation.table.atomic
        is_in_doubt = (isinstance(request, Put) and not is_atomic) and (
            operation.started_at < max(since, self._failed_at + FAILURE_NOTICED_US)
            or self._went_to_recently_seen_node(operation.client, request)
        )
        if isinstance(request, Put) and self._follows_another_write(operation):
            self._queued_at[operation] = self._world.schedule.now
        began = max(operation.started_at, since, self._failed_at, self._queued_at.get(operation, 0))
        if isinstance(request, Put) and request.connection is not None:
            began = max(began, self._waited_at.get(request.connection.member, 0))
        took = self._world.schedule.now - began
        limit_us = self._world.plan.stretched(
            ATOMIC_LIMIT_US if is_atomic else LIMIT_US * max(needed - 1, 1)
        )
        if not is_atomic and self._world.plan.stretched(LIMIT_US) < took <= limit_us:
            probe("checker.third_node_found_late")
        if took > limit_us and operation not in self._reported:
            if is_in_doubt and self._may_wait(operation, limit_us):
                self._world.exemptions.use(Exemption.WAITING_PUT.when(request.done))
                return
            excuses = self._excuses(operation, request, needed, began)
            if excuses and took <= limit_us + len(excuses) * self._world.plan.stretched(LIMIT_US):
                self._world.exemptions.use(excuses[0].when(request.done))
                return
            self._reported[operation] = None
            self._world.fail(
                f"not prompt: {operation.kind} {operation.name} of {operation.client.name} has "
                f"been pending for {took // 1000} ms although {needed} nodes are reachable"
            )
        elif request.done and took <= limit_us < self._world.schedule.now - operation.started_at:
            self._count_excused_wait(operation, quorum, self._world.schedule.now - limit_us)

    def _may_wait(self, operation: "WorkloadOperation", limit_us: int) -> bool:
        """Return whether the node that has the put was unavailable within the last ``limit_us``."""
        assert operation.call is not None
        since = self._world.schedule.now - limit_us
        return self._world.availability.may_wait(operation.call, since) is not None

    def _follows_another_write(self, operation: "WorkloadOperation") -> bool:
        in_doubt_until = self._in_doubt_until.get((operation.client.host, operation.name), 0)
        return self._world.schedule.now < in_doubt_until or any(
            other.name == operation.name
            and isinstance(other.request, Put)
            and other.started_at < operation.started_at
            for other in operation.client.pending
        )

    def _excuses(
        self, operation: "WorkloadOperation", request: Get | Put, needed: int, began: int
    ) -> list[Exemption]:
        """Return the reasons for which a request may take one more period each."""
        world = self._world
        if operation.table.atomic:
            return []
        has_hints = any(one.node.hint_holders.is_active for one in world.running)
        is_recent = began < self._failed_at + FAILURE_NOTICED_US + 2 * LIMIT_US
        reads = isinstance(request, Get) or request.flags & READ_FIRST
        excuses = [Exemption.SILENT_HOLDER] if reads and has_hints and is_recent else []
        if isinstance(request, Get):
            return excuses
        if request.repeatable and needed > 2 and self._stranded_at >= began:
            excuses.append(Exemption.EXPIRED_ATTEMPTS)
        owners = _Quorum(needed, self._owners_for(request))
        if self._entitled_since(operation.client, owners) > began:
            excuses.append(Exemption.SEARCH_FOR_OWNERS)
        return excuses

    def _owners_for(self, request: Get | Put) -> tuple[int, ...]:
        world = self._world
        if not request.table_id:
            return ()  # The client has yet to learn the table.
        return world.owners_of(
            engine_key(world.ring.hash_key, request.table_id, request.partition_key, b"")
        )

    def _count_excused_wait(
        self, operation: "WorkloadOperation", quorum: _Quorum, due: int
    ) -> None:
        """Record why an operation was allowed to wait, if it could have been served by ``due``."""
        reachable_at = self._find_entitled_since(operation.client, quorum, excuses_starts=False)
        if max(reachable_at, self._failed_at) < due:
            was_queued = self._queued_at.get(operation, 0) >= due
            self._world.exemptions.use(
                Exemption.QUEUED_WRITE if was_queued else Exemption.STARTING_NODE
            )
