"""The reaction to damaged files: the node stops taking part, and then refills itself.

A corrupt value under an intact key is repaired in place (``protocol/replicas/scrub.py``). After any
other damage, it is unknown what else the files lack or contain, so the node proceeds as follows:

1. It records the damage (``storage/damage_report.py``), and ends as if it had crashed. Nothing that
   it has computed from the damaged read is logged or sent.
2. It asks the other owners whether they have all data, and counts as down until all have responded.
3. If they do, it sets its files aside and starts like a node with a new disk, which neither votes
   nor counts toward read quorums until it has caught up. It then deletes the old files.

If another owner is damaged or incomplete too, or if there is none, the files may have the last
replica of some data. They then stay in place, and the node runs on them if it can open them.

An owner that is only incomplete, as in a new region, needs to sync with this node to become
complete. So the running node keeps asking, and goes back to step 1 once all owners are complete and
intact. If it cannot open its files or read all of them, that sync can never finish. The node then
starts with new files, and never deletes the old ones.

The question is a ``Hello`` with its own role, and the response is a kind of ``Reject``. A node can
therefore ask and respond without a store, and without seeming to be up.
"""

from enum import Enum, auto
from typing import Final

from kvorum.model.cluster.lost_regions import is_newer
from kvorum.model.cluster.topology import (
    Member,
    PartitionEntry,
    Topology,
    decode_topology,
    encode_topology,
)
from kvorum.protocol.core import Core
from kvorum.storage.damage_report import DamageReport, RepairStage
from kvorum.storage.store import Store
from kvorum.wire.framing import PROTOCOL_VERSION, PROTOCOL_VERSION_MIN
from kvorum.wire.messages import ROLE_DAMAGED, DamageStatus, Hello, RefillResponse, StatusAnswer

SURVEY_INTERVAL_US: Final = 500_000
# Status mentions a damaged peer for this long after its last question.
PEER_DAMAGE_SHOWN_US: Final = 15_000_000
# The code of a response from a member that is neither damaged nor being refilled.
INTACT: Final = "intact"


class Verdict(Enum):
    """What a damaged node does next."""

    WAIT = auto()  # Not all other owners have responded.
    REFILL = auto()
    KEEP = auto()  # The files may have data that no other owner has.
    REPLACE = auto()  # The same, but they are unreadable, so the node archives them and refills.


class Situation(Enum):
    """The state of the node that asks."""

    STARTING = auto()
    RUNNING = auto()  # It has kept its damaged files.
    UNREADABLE = auto()  # It has kept them, but cannot open them.


def _stores_records(entry: PartitionEntry, member: int) -> bool:
    return member in entry.owners or member in entry.others or member in entry.keepers


def is_only_owner(topology: Topology, member: int) -> bool:
    """Return whether a member is the only owner of some partition in its region."""
    return any(entry.owners == (member,) for entry in topology.partitions)


def is_refilled(status: StatusAnswer) -> bool:
    """Return whether a node that began with new files has received everything."""
    is_behind = status.partitions_behind or status.partitions_not_ready or status.logs_behind
    return not is_behind and any(peer.connected for peer in status.peers)


class RefillSurvey:
    """The questions of a damaged node. The runtime delivers them in rounds."""

    def __init__(
        self,
        topology: Topology,
        me: int,
        reason: str,
        situation: Situation,
        store: Store | None = None,
    ) -> None:
        """``store`` is that of a running node."""
        self._store = store
        self.topology = topology  # The newest one that this node or a responding member knows.
        self._me = me
        self._reason = reason
        self._situation = situation
        self.has_damaged_peers = False  # As of the last round.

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
            damage="" if self._situation is Situation.RUNNING else self._reason,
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
        owners = self._other_owners()
        given = [response for member, response in responses.items() if member in owners]
        are_intact = all(response.code == INTACT for response in given)
        self.has_damaged_peers = not are_intact
        if is_only_owner(self.topology, self._me):
            return Verdict.KEEP
        if self._situation is Situation.RUNNING and not are_intact:
            return Verdict.KEEP  # Several damaged nodes would otherwise all stop at once.
        # An owner with an older topology may have vouched for other partitions.
        current = {member for member in known if known[member].epoch == self.topology.epoch}
        all_responded = bool(current) and owners <= current
        if all(response.is_complete for response in given):
            return Verdict.REFILL if all_responded else Verdict.WAIT
        is_partly_unreadable = self._store is not None and self._store.buffer.has_unreadable_rows
        if are_intact and (self._situation is Situation.UNREADABLE or is_partly_unreadable):
            return Verdict.REPLACE if all_responded else Verdict.WAIT
        return Verdict.KEEP


class Refills:
    """The part of a running node that responds to damaged peers, and reports damage in status."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.report = DamageReport()  # This node's own damage. The runtime maintains it.
        self._peers: dict[int, tuple[int, str]] = {}  # The time and reason of each last question.
        self._survey: RefillSurvey | None = None

    def postpone(self) -> RefillSurvey:
        """Return the survey of a node that runs on damaged files until it can refill itself."""
        core, reason = self._core, self.report.reason
        self._survey = RefillSurvey(
            core.ring.topology, core.me, reason, Situation.RUNNING, core.store
        )
        return self._survey

    @property
    def is_postponed(self) -> bool:
        """Whether this node runs on damaged files, while the other owners have intact ones.

        It must not lead a Raft group then, because a leader has the last word on disputed reads.
        """
        return self._survey is not None and not self._survey.has_damaged_peers

    def begin(self, report: DamageReport) -> None:
        """Take over the report of a repair that was unfinished when the node started."""
        if report.stage is not RepairStage.DONE:
            self.report = report
        if report.is_in_place:
            self._core.catch_up.await_all()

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
        code = INTACT if self.report.stage is RepairStage.DONE else ROLE_DAMAGED
        return RefillResponse(code, problem, not problem, encode_topology(core.ring.topology))

    def on_control_open(self, member: int) -> None:
        """Forget a member's damage, which the member now reports itself."""
        self._peers.pop(member, None)

    def describe(self, status: StatusAnswer) -> None:
        """Describe this node's damage, and that of the peers that are waiting for a refill."""
        core, report = self._core, self.report
        damage = [
            DamageStatus(member.name, "waiting", reason)
            for number, (asked_at, reason) in self._peers.items()
            if core.env.now - asked_at < PEER_DAMAGE_SHOWN_US
            and (member := core.ring.member(number)) is not None
        ]
        if report.found_at:
            damage.append(
                DamageStatus(core.name, report.stage.value, report.reason, report.found_at)
            )
        status.damage, status.damage_found = damage, report.found_at
        status.unrepaired_nodes = sum(one.is_unrepaired for one in damage)
