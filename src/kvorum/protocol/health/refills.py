"""Tells damaged peers whether this node can refill them (``survey.py``), and reports damage."""

from collections.abc import Callable

from kvorum.base.durations import PEER_DAMAGE_SHOWN
from kvorum.model.cluster.member_status import MemberState
from kvorum.model.cluster.topology import encode_topology
from kvorum.model.keyspace import KEY_DISK_PROBE
from kvorum.model.merkle import LEAVES
from kvorum.protocol.core import Core
from kvorum.protocol.health.survey import INTACT, stores_records
from kvorum.protocol.replicas.actions import VOUCH
from kvorum.storage.damage_report import DamageReport, RepairStage, Votes
from kvorum.wire.messages import (
    ROLE_DAMAGED,
    DamageStatus,
    Hello,
    RefillResponse,
    StatusAnswer,
    StoreStart,
)


class Refills:
    """The part of a running node that responds to damaged peers, and reports damage in status."""

    def __init__(self, core: Core) -> None:
        self._core = core
        # The report of this node's own damage, which the runtime maintains.
        self.report = DamageReport()
        # The folders with old files that only an operator may delete, and the damage that was found
        # last. The runtime maintains them too.
        self.kept_folders: list[str] = []
        self.last_report = DamageReport()
        # A refill keeps a node's votes on topology changes, because the cluster may have no other
        # voter. The runtime supplies those of the replaced files, and the voter its current ones.
        self.inherited_votes: Votes | None = None
        self.current_votes: Callable[[], Votes | None] = lambda: None
        # The partitions that are incomplete only for lack of records, so that no vote is missing.
        self.lost_only_records: set[int] = set()
        # For each damaged member, the time of its last question and the damage that it named.
        self._peers: dict[int, tuple[int, str]] = {}
        # The members that have closed their last connection themselves. A member that has become
        # silent instead may have accepted writes behind a network partition.
        self._stopped: set[int] = set()
        # For each member, the position of this node's write-ahead log and the number of its corrupt
        # rows when that member last asked.
        self._asked_at: dict[int, int] = {}
        self._quarantined_at: dict[int, int] = {}

    @property
    def has_damaged_files(self) -> bool:
        """Whether the files in use are damaged, so that rewriting them could spread the damage."""
        return bool(self._core.store.buffer.damage) or self.report.is_in_place

    @property
    def has_lost_state(self) -> bool:
        """Whether this start has found the node's own state outdated, as after a rollback."""
        store = self._core.store
        return self.report.is_in_place and (store.has_lost_writes or bool(store.wrong_rows))

    def has_all_votes(self, partition: int) -> bool:
        """Return whether the disk cannot have lost a Raft log of which it has no trace."""
        return self._core.partitions.get(partition).complete or partition in self.lost_only_records

    def begin(self, report: DamageReport) -> None:
        """Take over the report of a repair that was unfinished when the node started."""
        if report.stage is not RepairStage.DONE:
            self.report = report

    def on_question(self, hello: Hello) -> RefillResponse:
        """Tell a damaged member whether this node has all data of the partitions they share."""
        core, member = self._core, hello.member
        if hello.damage and core.ring.member(member) is not None:
            if member not in self._peers:
                core.env.report("peer_damaged", member=member, reason=hello.damage)
            self._peers[member] = (core.env.now, hello.damage)
        shared = [
            number
            for number in core.ring.partitions_of(core.me)
            if stores_records(core.ring.entries[number], member)
        ]
        problem = ""
        if shared and (restrictions := core.conditions.restrictions(VOUCH, shared)):
            problem = restrictions[0].text
        elif shared and not hello.damage and self._has_found_corruption(member):
            problem = "has just found corrupt records that it may need from this node"
        elif shared and not hello.damage and not self._has_synced_for(member):
            problem = "has not synced its latest writes yet"
        elif shared and hello.damage and not self._has_caught_up_with(member):
            problem = "may lack writes that only this node has"
        code = INTACT if self.report.stage is RepairStage.DONE else ROLE_DAMAGED
        topology = encode_topology(core.ring.topology)
        complete = b"" if core.store.failed else core.partitions.complete_flags
        store = core.store
        start = StoreStart(store.store_id, store.start_count, store.nonce)
        corrupt_rows = store.buffer.quarantine_count
        return RefillResponse(code, problem, not problem, topology, complete, start, corrupt_rows)

    def _has_found_corruption(self, member: int) -> bool:
        """Return whether this node has quarantined a row since a member's previous question."""
        count = self._core.store.buffer.quarantine_count
        before, self._quarantined_at[member] = self._quarantined_at.get(member, count), count
        return before != count

    def _has_synced_for(self, member: int) -> bool:
        """Return whether all writes up to a member's previous question are on this node's disk.

        A member must not give up its files while this disk hangs, which only a write can reveal.
        """
        store = self._core.store
        position = self._asked_at.get(member)
        if position is not None and store.durable_position < position:
            return store.volatile
        store.delete(KEY_DISK_PROBE)
        self._asked_at[member] = store.position
        return position is not None

    def _has_caught_up_with(self, member: int) -> bool:
        """Return whether this node had compared all records with a member when that one stopped."""
        session = self._core.anti_entropy.sessions.get(member)
        return member in self._stopped and not (session and session.uncompared)

    def on_control_open(self, member: int) -> None:
        """Forget a member's damage, which the member now reports itself."""
        self._peers.pop(member, None)
        self._stopped.discard(member)
        self._asked_at.pop(member, None)

    def on_data_closed(self, member: int) -> None:
        status, link = self._core.members.of(member), self._core.env.links.get(member)
        is_suspected = status is None or status.state in (MemberState.SUSPECT, MemberState.DEAD)
        if not (is_suspected or link is None or link.is_overdue):
            self._stopped.add(member)

    def describe(self, status: StatusAnswer) -> None:
        """Describe this node's damage, and that of the peers that are waiting for a refill."""
        core, report = self._core, self.report
        damage = [
            DamageStatus(member.name, "waiting", reason)
            for number, (asked_at, reason) in self._peers.items()
            if core.env.now - asked_at < PEER_DAMAGE_SHOWN.us
            and (member := core.ring.member(number)) is not None
        ]
        if report.found_at or self.kept_folders:
            shown = report if report.found_at else self.last_report
            stage, kept = shown.stage.value, self.kept_folders
            reason = shown.reason
            if lost := len(core.records.lost_leaves.numbers):
                reason += (
                    f"; it refuses reads in {lost} of {LEAVES} key ranges, so restore a backup, or "
                    "review `kvorum aside list` and accept the loss with `kvorum aside discard "
                    "--all`"
                )
            damage.append(DamageStatus(core.name, stage, reason, shown.found_at, kept))
        status.damage, status.damage_found = damage, report.found_at
        status.unrepaired_nodes = sum(one.is_unrepaired for one in damage)
