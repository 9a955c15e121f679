"""What a call must do in a situation. ``needs.py`` is all that it imports from kvorum.

A call succeeds if the nodes that it needs are reachable. Otherwise it fails with an error that
names the true cause. It may take the whole timeout only if waiting can help.

The rule knows the injected faults, and the roles that the nodes had before them. It never looks at
the state of a node.
"""

import re
from collections.abc import Iterable
from enum import Enum, IntEnum, auto
from typing import Final, NamedTuple

from kvorum.simulator.checks.availability.needs import Group, Read, Replicas, Write
from tests.outages.situations import TIMEOUT_SECONDS, Situation

OK: Final = "ok"
WARNED: Final = "IncompleteReadWarning"
STALE: Final = "WrongResult"
UNKNOWN: Final = "OutcomeUnknown"
TOO_FEW_NODES: Final = ("QuorumNotMet", "InternalServerError", "ServiceUnavailable")
# The phrases with which errors blame nodes.
_NODES: Final = r"\b([a-f](?:(?:, | and )[a-f])*)\b"
BLAME: Final = (
    rf"no answer from {_NODES}",
    rf"{_NODES}: no answer",
    rf"(?:do not respond|are unreachable): {_NODES}",
    rf"node {_NODES}: disconnected",
    rf"(?:(?<!is )unavailable:|catching up without) {_NODES}",  # Not "is unavailable: a majority".
)


class Partition(NamedTuple):
    owners: str  # In all regions.
    fallbacks: str


class Placement(NamedTuple):
    partitions: tuple[Partition, ...]
    key: Partition  # The partition of the keys that the calls use.
    catalog: Partition  # The partition of the descriptions of DynamoDB tables.
    voters: str


class Quorum(NamedTuple):
    """A number of replicas in the client's region, of the key or of every partition."""

    size: int
    sloppy: bool = True
    writes: bool = False
    # Whether a write goes to another node if its first node does not respond.
    moves: bool = False
    everywhere: bool = False
    # Whether the call itself names the size, which is then not lowered in a smaller region.
    is_own: bool = False
    # Whether a write removes what it has read, so that one of its nodes must have the key's data.
    removes: bool = False


class Role(Enum):
    ANY_NODE = auto()
    METADATA = auto()  # A node that knows the tables and users.
    VOTERS = auto()  # A majority of them.
    LEADER = auto()  # A majority of the key's owners in the primary region.
    CATALOG = auto()  # The same for the descriptions of DynamoDB tables.
    SOME_LEADER = auto()  # The same for a partition that the caller cannot choose.
    ALL_LEADERS = auto()
    ATOMIC_LISTING = auto()  # Like ``ALL_LEADERS``, but it does not wait for owners to vote again.
    BACKUP = auto()  # In each partition, a majority of owners that are not catching up.
    ATOMIC_BACKUP = auto()  # Like ``ATOMIC_LISTING``, from any side of a network partition.
    LOG = auto()  # An owner of the key that knows which of its log entries are committed.
    DESCRIPTION = auto()  # A node that has seen the description of a DynamoDB table.
    CONTROLLER = auto()  # A majority of the voters, which must not have forgotten their votes.


Need = Quorum | Role


class Available(IntEnum):
    NO = 0
    MAYBE = 1  # The manual allows both. The stored table still notices a change.
    YES = 2


class Result(NamedTuple):
    outcome: str  # ``OK``, or the name of an error or a warning.
    seconds: float
    text: str = ""


class Cause(Enum):
    """What could explain a loss."""

    NOTHING = auto()
    UNSEEN = auto()  # A value has survived, because the write that replaces it has not seen it.
    STALE_READ = auto()  # A write has acted on a read that missed an earlier write.
    # An addition has removed elements that had expired on its nodes, but were renewed on others.
    UNSEEN_RENEWAL = auto()


class Loss(NamedTuple):
    """A difference between the data after a fault and the writes that were acknowledged."""

    text: str
    cause: Cause


def _available(surely: object, possibly: object = False) -> Available:
    return Available.YES if surely else Available.MAYBE if possibly else Available.NO


class Rule:
    def __init__(self, situation: Situation, placement: Placement) -> None:
        self._situation = situation
        self._placement = placement
        nodes, secondary = set(situation.shape.nodes), set(situation.shape.secondary_region)
        cut_off = set(situation.cut_off)
        side = cut_off if situation.beside in cut_off else nodes - cut_off
        # If the client reaches both sides, these are the nodes of the side that has the majority.
        self._reachable = side - set(situation.dead + situation.frozen)
        self._with_data = self._reachable - set(situation.new_disk)
        self._group = Group(
            frozenset(self._reachable), frozenset(situation.new_disk), machines=self._machines
        )
        self._primary = nodes - secondary
        self._region = secondary if situation.beside in secondary else self._primary

    # Whether the nodes that a call needs are reachable.

    def availability(self, needs: Iterable[Need]) -> Available:
        return min(map(self._meets, needs))

    def _meets(self, need: Need) -> Available:
        placement = self._placement
        if need is Role.ANY_NODE:
            return _available(self._reachable)
        if not self._with_data:
            return Available.NO
        match need:
            case Quorum():
                partitions = placement.partitions if need.everywhere else [placement.key]
                return _available(all(self._has_quorum(need, one) for one in partitions))
            case Role.METADATA:
                return Available.YES
            case Role.VOTERS:
                voters = set(placement.voters)
                return _available(2 * len(voters & self._reachable) > len(voters))
            case Role.CONTROLLER:
                voters = set(placement.voters)
                has_majority = 2 * len(voters & self._with_data) > len(voters)
                # The first change of a cluster's topology needs all voters.
                has_majority &= not self._situation.shape.never_started
                return _available(has_majority and not self._awaits_votes, has_majority)
            case Role.ATOMIC_LISTING:
                return min(self._meets(Role.ALL_LEADERS), _available(not self._awaits_votes, True))
            case Role.BACKUP:
                # A node that has crashed catches up only when it has reached all other owners.
                is_catching_up = self._situation.restarted and self._situation.dead
                return min(self._meets(Role.ALL_LEADERS), _available(not is_catching_up))
            case Role.ATOMIC_BACKUP:
                # With --incomplete, a backup waits neither for missing nodes nor for new disks.
                situation = self._situation
                is_changing = situation.short or (situation.sudden and situation.restarted)
                return Available.MAYBE if is_changing else self._meets(Role.ATOMIC_LISTING)
            case Role.LOG:
                has_leaders = all(map(self._has_leader, placement.partitions))
                return _available(has_leaders, not self.misses_earlier_writes)
            case Role.DESCRIPTION:
                has_owner = not self._with_data.isdisjoint(placement.catalog.owners)
                return _available(has_owner or self._situation.old_client, possibly=True)
            case Role.LEADER:
                return _available(self._has_leader(placement.key))
            case Role.CATALOG:
                return _available(self._has_leader(placement.catalog))
            case Role.SOME_LEADER | Role.ALL_LEADERS:
                led = list(map(self._has_leader, placement.partitions))
                return _available(all(led), need is Role.SOME_LEADER and any(led))

    def _has_quorum(self, quorum: Quorum, partition: Partition) -> bool:
        owners = frozenset(partition.owners) & self._region
        replicas = Replicas(owners, frozenset(partition.fallbacks))
        if quorum.writes:
            return Write(quorum.size, quorum.sloppy, quorum.removes).is_met(replicas, self._group)
        return Read(quorum.size, quorum.sloppy).is_met(replicas, self._group)

    def _machines(self, nodes: set[str]) -> int:
        return sum(not nodes.isdisjoint(machine) for machine in self._situation.shape.machines)

    def _has_leader(self, partition: Partition) -> bool:
        return self._group.has_majority(frozenset(partition.owners) & self._primary)

    @property
    def _awaits_votes(self) -> bool:
        """Whether a node is reachable, but does not vote while it waits for a dead one.

        After a crash that lasts for seconds, and with a new disk until the dead node returns. The
        other nodes cannot tell how long, so requests wait as for any election.
        """
        situation = self._situation
        return bool(
            situation.dead and (situation.new_disk or (situation.restarted and situation.sudden))
        )

    @property
    def misses_earlier_writes(self) -> bool:
        return self._with_data.isdisjoint(self._placement.key.owners)

    # Whether a result is right.

    def objection(self, needs: tuple[Need, ...], waits: bool, result: Result) -> str:
        """Return what is wrong with the result of a call, or "" if it is right."""
        situation, available = self._situation, self.availability(needs)
        if situation.short:
            available = Available.YES if waits else max(available, Available.MAYBE)
        if any(
            isinstance(one, Quorum) and one.is_own and one.size > len(self._region) for one in needs
        ):
            if result.outcome == "BadRequest":
                return ""
            if self._with_data and not situation.sudden:
                return "is not refused, although the region has too few nodes"
            available = Available.NO
        if result.outcome == STALE:
            return "returns a wrong result"
        if result.outcome == WARNED and needs == (Role.METADATA,):
            return ""  # A node may list what it knows, if it says that the list can be wrong.
        is_default_read = any(isinstance(one, Quorum) and one.size == 2 for one in needs)
        if result.outcome == WARNED and is_default_read:
            return "warns that its result may be wrong"
        if result.outcome in (OK, WARNED):
            return "" if available else "succeeds without the nodes that it needs"
        if result.outcome == UNKNOWN and self._waits_for_silent_node(needs):
            return ""
        if available is Available.YES:
            return "fails although the nodes that it needs are reachable"
        # A change of the membership reports missing voters with an error that is never retried.
        names_voters = Role.CONTROLLER in needs and "voters" in result.text
        is_backup = result.outcome == "CommandFailed" and {Role.BACKUP, Role.ATOMIC_BACKUP} & {
            *needs
        }
        if result.outcome not in self._true_causes() and not (names_voters or is_backup):
            return "fails with an error that does not name the cause"
        blamed = " ".join(name for phrase in BLAME for name in re.findall(phrase, result.text))
        # A node that is cut off only from its peers rightly names them, and the client reaches it.
        is_from_other_side = situation.reaches_all and "; unavailable:" in result.text
        if self._reachable.intersection(re.findall(r"\w+", blamed)) and not is_from_other_side:
            return "blames a healthy node"
        # A node that has only just become silent, or that the client alone misses, may yet respond.
        may_wait = waits or situation.sudden or not self._reachable
        if result.seconds >= 0.9 * TIMEOUT_SECONDS and not (may_wait or self._awaits_votes):
            return "retries until the timeout, although that cannot help"
        return ""

    def objection_to_losses(self, losses: Iterable[Loss]) -> str:
        """Return the losses that the manual does not allow, or "" if there are none."""
        is_allowed = {
            Cause.NOTHING: False,
            Cause.UNSEEN: self.misses_earlier_writes,
            Cause.STALE_READ: self._may_read_stale,
            Cause.UNSEEN_RENEWAL: self._may_read_stale or self._writes_with_fallbacks,
        }
        forbidden = [loss.text for loss in losses if not is_allowed[loss.cause]]
        return f"shows that {'; '.join(forbidden)}" if forbidden else ""

    @property
    def _writes_with_fallbacks(self) -> bool:
        """Whether a default write can succeed, but only with the help of fallback nodes."""
        key = self._placement.key
        can_write = self._has_quorum(Quorum(2, writes=True), key)
        return can_write and not self._has_quorum(Quorum(2), key)

    @property
    def _may_read_stale(self) -> bool:
        """Whether a read with the default quorum can succeed, and miss an acknowledged write.

        That needs fallback nodes in the write, or two regions. A partial read is no such excuse.
        """
        key, situation = self._placement.key, self._situation
        if not self._has_quorum(Quorum(2), key):
            return False
        has_fallbacks = bool(key.fallbacks) and not situation.reaches_all
        return bool(situation.cut_off and (has_fallbacks or situation.shape.secondary_region))

    def _waits_for_silent_node(self, needs: tuple[Need, ...]) -> bool:
        """Return whether a write that must not move went to a node that had just become silent."""
        situation = self._situation
        is_silent = self._placement.key.owners[0] not in self._reachable | set(situation.dead)
        stays = any(isinstance(one, Quorum) and one.writes and not one.moves for one in needs)
        return situation.sudden and is_silent and stays

    def _true_causes(self) -> tuple[str, ...]:
        causes = TOO_FEW_NODES if self._reachable else ("NoNodeReachable",)
        if not self._with_data:
            # A node refuses requests or connections while it waits for the tables or the users.
            causes += ("Overloaded",) + ("NoNodeReachable",) * self._situation.shape.has_users
        may_be_unknown = self._situation.sudden or self._awaits_votes
        return (*causes, UNKNOWN) if may_be_unknown else causes
