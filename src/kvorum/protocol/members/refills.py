"""The reaction to damaged files: the node hands over its data, and then refills itself.

A corrupt value under an intact key is repaired in place (``protocol/replicas/scrub.py``). After any
other damage, it is unknown what else the files lack or contain, so the node proceeds as follows:

1. It records the damage (``storage/damage_report.py``), and ends as if it had crashed. Nothing that
   it has computed from the damaged read is logged or sent.
2. It starts again, verifies all its records (``protocol/damage/store_check.py``), and serves them
   for as long as necessary. It never waits for another node in order to serve.
3. It asks the other owners whether they are complete. Once they all are, it runs anti-entropy with
   each of them, because it may have the only replica of a write (``protocol/damage/handover.py``).
4. It stops cleanly, sets its files aside, and starts like a node with a new disk, which neither
   votes nor counts toward read quorums until it has caught up. It then deletes the old files.

If several owners are damaged, they refill one at a time, in the order of their ids.

A node that cannot use its files has nothing to serve or hand over. It refills at once if all other
owners have compared their records with its own. Otherwise it waits briefly, and then starts with
new files, but never deletes the old ones.

The question is a ``Hello`` with its own role, and the response is a kind of ``Reject``. A node can
therefore ask and respond without a store, and without seeming to be up.
"""

from enum import Enum, auto
from typing import Final, Protocol

from kvorum.durations import PEER_DAMAGE_SHOWN
from kvorum.model.cluster.lost_regions import is_newer
from kvorum.model.cluster.member_status import MemberState
from kvorum.model.cluster.topology import (
    Member,
    PartitionEntry,
    Topology,
    decode_topology,
    encode_topology,
)
from kvorum.model.keyspace import KEY_DISK_PROBE, SPACE_LOG
from kvorum.protocol.core import Core
from kvorum.storage.damage_report import DamageReport, RepairStage
from kvorum.wire.framing import PROTOCOL_VERSION, PROTOCOL_VERSION_MIN
from kvorum.wire.messages import ROLE_DAMAGED, DamageStatus, Hello, RefillResponse, StatusAnswer

# A node that cannot hand over its data gives the other owners this many rounds to vouch for it.
ROUNDS_BEFORE_REPLACING: Final = 20
# The code of a response from a member that is neither damaged nor being refilled.
INTACT: Final = "intact"


class Verdict(Enum):
    """What a damaged node does next."""

    WAIT = auto()  # The files may have data that no other owner has.
    REFILL = auto()
    REPLACE = auto()  # The node cannot hand over its data, so it archives its files and refills.


def _stores_records(entry: PartitionEntry, member: int) -> bool:
    return member in entry.owners or member in entry.others or member in entry.keepers


def is_only_owner(topology: Topology, member: int) -> bool:
    """Return whether a member is the only owner of some partition in its region."""
    return any(entry.owners == (member,) for entry in topology.partitions)


def is_refilled(status: StatusAnswer) -> bool:
    """Return whether a node that began with new files has received everything."""
    is_behind = status.partitions_behind or status.partitions_not_ready or status.logs_behind
    return not is_behind and any(peer.connected for peer in status.peers)


class RunningNode(Protocol):
    """The interface through which the survey controls a node that runs on damaged files."""

    obstacle: str

    @property
    def can_serve(self) -> bool:
        """Whether the store still accepts writes."""

    @property
    def can_finish(self) -> bool:
        """Whether the store can be read and written well enough for anti-entropy to finish."""

    def interrupt(self) -> None:
        """Disregard the comparisons so far, because an owner may be missing writes."""

    def advance(self, owners: list[int]) -> bool:
        """Hand the node's data to the other owners. Return whether they have all of it."""


class RefillSurvey:
    """The questions of a damaged node. The runtime delivers them in rounds."""

    def __init__(
        self, topology: Topology, me: int, reason: str, node: RunningNode | None = None
    ) -> None:
        """``node`` is None if the files cannot be used."""
        # The newest topology that this node or a responding member knows.
        self.topology = topology
        self._me = me
        self._reason = reason
        self._node = node
        self._waited_rounds = 0
        # Whether the last round has shown that only an operator can decide to give up the files.
        self.needs_operator = False

    @property
    def obstacle(self) -> str:
        """The data of this node that keeps it from refilling, or an empty string."""
        return "" if self._node is None else self._node.obstacle

    @property
    def members(self) -> list[Member]:
        """The members to ask: the other owners, or all members if this node stores nothing."""
        owners = self._other_owners()
        others = [member for member in self.topology.members if member.id != self._me]
        return [member for member in others if member.id in owners or not owners]

    def _other_owners(self) -> set[int]:
        shared = [entry for entry in self.topology.partitions if _stores_records(entry, self._me)]
        return {owner for entry in shared for owner in entry.owners} - {self._me}

    def question(self, member: int) -> Hello:
        return Hello(
            PROTOCOL_VERSION_MIN,
            PROTOCOL_VERSION,
            ROLE_DAMAGED,
            self.topology.cluster_id,
            self._me,
            member,
            # A running node reports its damage in its own status.
            damage=self._reason if self._node is None else "",
        )

    def respond(self, hello: Hello) -> RefillResponse | None:
        """Return the response to another damaged node, or None for any other caller."""
        expected = (ROLE_DAMAGED, self.topology.cluster_id, self._me)
        if (hello.role, hello.cluster_id, hello.target) != expected:
            return None
        return RefillResponse(ROLE_DAMAGED, "has damaged files too", False, b"")

    def verdict(self, responses: dict[int, RefillResponse]) -> Verdict:
        """Judge the responses of one round, by member id."""
        known = {
            member: decode_topology(response.topology)
            for member, response in responses.items()
            if response.topology
        }
        for topology in known.values():
            if is_newer(topology, self.topology):
                self.topology = topology
        self.needs_operator = is_only_owner(self.topology, self._me)
        if self.needs_operator:
            return Verdict.WAIT
        owners = self._other_owners()
        given = {member: one for member, one in responses.items() if member in owners or not owners}
        # An owner with an older topology may have vouched for other partitions.
        current = {member for member in known if known[member].epoch == self.topology.epoch}
        are_complete = (
            bool(current) and owners <= current and all(one.is_complete for one in given.values())
        )
        damaged = [member for member, one in given.items() if one.code != INTACT]
        node = self._node
        if node is None:
            if are_complete:
                return Verdict.REFILL
        elif not are_complete or any(member < self._me for member in damaged):
            node.interrupt()
        elif node.advance(sorted(owners)):
            return Verdict.REFILL
        # New files help only if another node can fill them. If two nodes cannot use their files,
        # those may have the only replicas of a write, and an operator may be able to save them.
        self.needs_operator = not all(given[member].topology for member in damaged)
        should_replace = bool(given) and not self.needs_operator
        if node is not None and node.can_serve:
            should_replace &= not node.can_finish and owners <= given.keys()
        self._waited_rounds = self._waited_rounds + 1 if should_replace else 0
        return Verdict.REPLACE if self._waited_rounds > ROUNDS_BEFORE_REPLACING else Verdict.WAIT


class Refills:
    """The part of a running node that responds to damaged peers, and reports damage in status."""

    def __init__(self, core: Core) -> None:
        self._core = core
        # The report of this node's own damage, which the runtime maintains.
        self.report = DamageReport()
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
    def has_lost_state(self) -> bool:
        """Whether this start has found the node's own state outdated, as after a rollback."""
        store = self._core.store
        return self.report.is_in_place and (store.has_lost_writes or bool(store.wrong_rows))

    def lacks_records(self, partition: int) -> bool:
        """Return whether damage has cost this node records that it has not fetched again yet.

        It must not lead the partition then, because a leader has the last word on disputed reads.
        """
        return self.report.is_in_place and not self._core.partitions.get(partition).complete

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
            core.partitions.get(number)
            for number in core.ring.partitions_of(core.me)
            if _stores_records(core.ring.entries[number], member)
        ]
        problem = ""
        if self.report.is_in_place and any(partition.awaited for partition in shared):
            problem = "has damaged files too"
        elif not all(partition.complete for partition in shared):
            problem = "has not received all of its data yet"
        elif shared and core.store.buffer.has_storage_fault:
            problem = f"refuses writes: {core.store.refusal}"
        elif any(key.startswith(SPACE_LOG) for key in core.store.buffer.quarantined()):
            problem = "has corrupt changes that it may need from this node"
        elif shared and not hello.damage and self._has_found_corruption(member):
            problem = "has just found corrupt records that it may need from this node"
        elif shared and not hello.damage and not self._has_synced_for(member):
            problem = "has not synced its latest writes yet"
        elif shared and hello.damage and not self._has_caught_up_with(member):
            problem = "may lack writes that only this node has"
        code = INTACT if self.report.stage is RepairStage.DONE else ROLE_DAMAGED
        return RefillResponse(code, problem, not problem, encode_topology(core.ring.topology))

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
        if report.found_at:
            damage.append(
                DamageStatus(core.name, report.stage.value, report.reason, report.found_at)
            )
        status.damage, status.damage_found = damage, report.found_at
        status.unrepaired_nodes = sum(one.is_unrepaired for one in damage)
