"""Every case in which a test accepts less than the guarantees.

Each exemption is either a ``Limit``, which no design avoids and which the manual must state, or a
``KnownFault``, which should be fixed, and which ``docs/limitations.md`` must list until then. The
fix of a fault removes its entry, its excuse and its item on that page.

A checker first finds a violation, and only then asks whether an exemption covers that key at that
time. ``checks/data_loss.py`` answers this for lost data. A run counts the uses of each exemption.

A condition in a checker needs no entry if it only states what the guarantee is. To tell the two
apart, ask whether a user who saw the accepted result would be worse off than on a healthy cluster
with the same settings. A read with ``r + w <= n`` may miss a write on a healthy cluster too, so
that condition defines the guarantee. A read that misses a write because of a fault needs an entry.
A check that is skipped because the checker cannot observe the facts needs no entry either.

An exemption is as narrow as its cause. For example, restoring a disk image excuses only the atomic
keys of that node's partitions, and not their history before the restore. A request that fails
during a fault counts as a use, but its key is still fully checked.

A generator or a fault that leaves something out, because the checks would fail with it, *avoids* an
exemption. That hides as much as a use does, so a run counts it too (``Plan.avoided``).
"""

from collections import Counter
from dataclasses import dataclass
from enum import Enum, unique


@dataclass(frozen=True)
class Limit:
    """A limit that no design avoids: a section of the manual, and a quotation from that section."""

    link: str
    quotation: str


@dataclass(frozen=True)
class KnownFault:
    """A fault that a better design would avoid, and a quotation from its item in limitations.md."""

    description: str
    link: str
    quotation: str


@unique
class Exemption(Enum):
    """The reasons for which a checker may accept a violation."""

    # Losses that no replication can prevent.

    # A write whose acknowledged copies were all destroyed, or a Raft log most of whose replicas
    # have lacked their data at the same time.
    LOST_REPLICAS = Limit(
        "operate/backup.md#recovery-points",
        "Writes that had not reached the third replica are lost",
    )
    # A table, a user's change or a topology, on the nodes that have lost it with their data.
    LOST_METADATA = Limit(
        "limitations.md#after-several-faults-at-once",
        "Table settings, users and the topology can be lost too, or be reported as missing",
    )
    # A write whose partition has moved to nodes without disks, which have all stopped since.
    MEMORY_ENGINE = Limit(
        "operate/production.md#storage-engines", "The node loses all data when it stops"
    )
    # A key that has no intact replica left.
    CORRUPT_EVERYWHERE = Limit(
        "limitations.md#after-several-faults-at-once",
        "A record that is corrupt on all replicas cannot be read",
    )
    # The writes, responses and tables of a region that was declared lost. Atomic data and changes
    # count only if that region was the primary one.
    FAILOVER = Limit(
        "limitations.md#by-an-operators-action",
        "loses the writes within the replication lag",
    )
    # A write whose own request asked for ``w=1``, on a member that the cluster has forgotten.
    FORGOTTEN_NODE = Limit(
        "operate/cluster.md#remove-dead-nodes-automatically",
        "A request that passes its own `w=1` accepts the loss of one node",
    )
    # A put with fewer than ``w`` acknowledgments, if every owner in its region has given one.
    TOO_FEW_OWNERS = Limit(
        "concepts.md#three-outcomes",
        "In a region with fewer than `w` nodes, all of them have it",
    )
    # Replicas that an older release has put on one machine, until ``kvorum spread`` has run.
    OLDER_PLACEMENT = Limit(
        "operate/upgrade.md#spread-the-replicas-over-the-machines",
        "whose failure then makes that partition unavailable or loses its data",
    )

    # A node that keeps running with a bad disk or clock.

    # The atomic keys of a node's partitions, if no witness reveals the rollback of its disk within
    # the wait after a start. Later writes must still survive, unless there is no witness at all.
    ROLLED_BACK_VOTER = Limit(
        "operate/failures.md#a-disk-was-rolled-back",
        "the node can vote in Raft elections without the writes that it had acknowledged",
    )
    # A deleted value, on replicas whose disks no longer record the removal of its tombstone.
    REVIVED_VALUE = Limit(
        "operate/failures.md#copies-that-were-set-aside",
        "can hold values that were deleted long ago",
    )
    # A record that a node keeps but no longer serves, because a fault has struck its disk, or
    # it has missed a move. The other replicas are still checked.
    SET_ASIDE_RECORD = Limit(
        "operate/failures.md#copies-that-were-set-aside",
        "it keeps them, never serves them, and fetches the current data from the other owners",
    )
    # In the accident runs, a refill that waits until an operator has reviewed such records.
    AWAITED_REVIEW = Limit(
        "operate/failures.md#if-a-refill-is-not-possible",
        "If no other owner has them, review them",
    )
    # In the accident runs, an atomic key whose available owners all lack records of its partition.
    NO_COMPLETE_LEADER = Limit(
        "operate/failures.md#if-a-refill-is-not-possible",
        "it does not lead the partitions in which it has lost records",
    )
    # The simulator gives a new disk to a node that can neither open its files nor refill itself.
    REPLACED_BY_OPERATOR = Limit(
        "operate/failures.md#if-a-refill-is-not-possible",
        "If several owners cannot open their files, they stay down",
    )
    # The simulator restarts a node whose sync has failed.
    RESTARTED_BY_OPERATOR = Limit(
        "operate/failures.md#disks",
        "Check the disk, and then restart the node",
    )
    # Expiry and last-write-wins keys after ``clock_far_off``, which can affect most clocks, or a
    # node without peers. Also expiry that waits for the scrub after such clocks were set back. The
    # single wrong clock of ``faults/clock_faults.py`` has no exemption.
    UNCORRECTABLE_CLOCKS = Limit(
        "limitations.md#after-several-faults-at-once",
        "Wrong clocks need a majority to correct them",
    )

    # The order and visibility of writes.

    # Two writes of a last-write-wins key that are closer together than their nodes' clocks, unless
    # the earlier write is firm (``Write.is_firm``) and the later write has read the owners.
    CLOCK_ORDER = Limit("concepts.md#clocks", "A write can lose to an earlier one")
    # A write with ``retry=True`` that a later write has not replaced.
    DUPLICATE_SIBLING = Limit(
        "reference/python.md#errors-and-retries",
        "It can appear as a sibling of a later write",
    )
    # A read that misses a write which is not firm or was made in another region, or a read whose
    # quorum is smaller than the default.
    STALE_READ = Limit(
        "limitations.md#consistency-and-availability",
        "a read can miss an acknowledged write",
    )
    # An item whose index key changes during a Scan, or during a Query of several pages.
    MOVING_ITEM = Limit(
        "limitations.md#data-model",
        "can miss or repeat an item whose index key changes meanwhile",
    )
    # A call that overlaps a table's drop, and misses records or fails. It never returns a wrong
    # value.
    CONCURRENT_DROP = Limit(
        "reference/python.md#tables",
        "Calls that overlap the drop can fail or miss records",
    )
    # In the API model, a record that an import lacks, if its exported row has expired.
    EXPIRED_EXPORT = Limit("import.md#export", "An import skips the rows that have expired")

    # Availability.

    # A call that lacks the nodes which it needs, or whose node has just failed. The class of its
    # error must fit that cause (``checks/availability/causes.py``).
    FAILED_REQUEST = Limit(
        "operate/availability.md#availability",
        "a call fails only if it lacks the nodes that it needs, or if one fails during the call",
    )
    # A write that asks for disks, in a cluster that has nodes with the memory engine.
    TOO_FEW_DISKS = Limit(
        "operate/production.md#storage-engines", "Tables must have the durability `none`"
    )
    # A call that fails because a limit was reached, by the simulator's own count.
    OVERLOAD = Limit(
        "operate/availability.md#slow-nodes-and-overload", "The client raises `Overloaded`"
    )
    # A DynamoDB write on a node that takes a jump of its clock for a stall, or a read in the first
    # half second.
    CLOCK_JUMP = Limit("dynamodb.md#retries", "The node then fails all writes for two seconds")
    # A put that waits or has an unknown outcome, while a node that has received it is unavailable.
    WAITING_PUT = Limit(
        "reference/python.md#errors-and-retries",
        "A waiting write is resent only to the same node",
    )
    # Half a second more for a put that needs three nodes, while some node reaches fewer.
    EXPIRED_ATTEMPTS = Limit(
        "reference/python.md#errors-and-retries",
        "a write that needs three nodes can take 1.5 seconds",
    )
    # A slow put that looked for a node with enough owners before it used fallback nodes.
    SEARCH_FOR_OWNERS = Limit(
        "operate/availability.md#writes-without-enough-owners",
        "it can delay a client's first write by about a second",
    )
    # A slow read, also by a put, that waited for a node with hints which had just become silent.
    SILENT_HOLDER = Limit(
        "operate/availability.md#which-owners-a-read-needs",
        "reads wait until it counts as down",
    )
    # A refused get whose client had a write of that key on the other side of a network partition.
    OWN_HINTED_WRITE = Limit(
        "operate/availability.md#writes-without-enough-owners",
        "its reads of that key fail rather than miss the write",
    )
    # A slow put that waited for an earlier write of its client to the same key.
    QUEUED_WRITE = Limit(
        "reference/python.md#errors-and-retries",
        "A slow write also delays the client's later writes of that record",
    )
    # A slow request whose node had just started, and was waiting for its peers to confirm its data
    # or its votes. Also a request whose timeout is shorter than the start of new regions.
    STARTING_NODE = Limit(
        "reference/python.md#errors-and-retries",
        "A request waits within its timeout if only a node that has just started could serve it",
    )
    # In the API model, a lock whose holder a fault has disturbed for half of its time to live.
    INTERRUPTED_LOCK = Limit(
        "data.md#locks", "A holder loses its lock if it cannot renew it in time"
    )
    # In the API model, a waiter that a fault has cost its place, or a lock that a recent fault has
    # left without a holder.
    DELAYED_LOCK = Limit(
        "reference/python.md#locks",
        "After an outage, waiters can lose their places, and an unused lock can appear to be held",
    )
    # A put for which only replicas with empty disks are available.
    EMPTY_REPLICAS = Limit(
        "operate/availability.md#restarts-and-new-disks",
        "A node with an empty disk accepts writes only after",
    )
    # The hints for one owner, after a partition has moved.
    READDRESSED_HINTS = Limit(
        "reference/settings.md#replication-and-repair",
        "its stored hints go to the new owners even if that exceeds this limit",
    )

    # Consumers.

    # The changes of a table that may have exceeded the limit on their size or age.
    TRIMMED_CHANGES = Limit(
        "changes.md#how-long-changes-are-kept", "Nodes keep changes for one day"
    )
    # The earlier changes of a partition that lost a disk while another replica was catching up.
    # Also a gap that a feed reports after an election among the still empty replicas of a cluster.
    UNCOPIED_CHANGES = Limit(
        "changes.md#how-long-changes-are-kept",
        "counts as lost until it has caught up",
    )
    # A key whose last delivery the cluster has forgotten (``checks/readers/lost_deliveries.py``).
    LOST_RECEIPT = Limit(
        "changes.md#after-a-loss-of-data",
        "The keys that the consumer received last may then stay wrong",
    )
    # In the API model, the repetitions of a change that a fault has overlapped.
    REPEATED_DELIVERY = Limit(
        "changes.md#what-a-consumer-receives",
        "the next worker receives the keys of the last batch again",
    )

    # Backups.

    # A write that is on fewer nodes than its table's write quorum.
    BACKUP_BELOW_QUORUM = Limit(
        "operate/backup.md#incomplete-backups",
        "the backup lacks it without being marked incomplete",
    )
    # The incomplete backup of a healed cluster in which ``w`` replicas of one partition have
    # corrupt records.
    BACKUP_OF_DAMAGE = Limit("operate/backup.md#incomplete-backups", "or had damaged records")
    # The writes in a brief gap at the end of a backup, which the restore has mentioned.
    FINAL_GAP = Limit("operate/backup.md#choose-what-to-restore", "the command only prints a note")

    # Known faults.

    # A row that a fault has struck in an engine without checksums, until it is rewritten or found.
    # In simulations, it must be a Raft log entry that nobody has read, or a record on a node whose
    # stored Merkle leaves were damaged too.
    UNNOTICED_DAMAGE = KnownFault(
        "an engine without page checksums can hide a row",
        "limitations.md#after-several-faults-at-once",
        "some damage is found late",
    )
    # The commit records and index claims of a write attempt whose outcome was unknown, or which a
    # fault or the creation of an index has overlapped (``checks/dynamodb/interruptions.py``).
    INTERRUPTED_CALL = KnownFault(
        "an interrupted DynamoDB call leaves records behind",
        "limitations.md#known-faults",
        "An interrupted DynamoDB call can leave a little unused data",
    )
    # Up to a quarter more records than two regions need, if both have written the same keys.
    RESENT_CONFLICTS = KnownFault(
        "after a network partition, some conflicting records cross between regions twice",
        "limitations.md#known-faults",
        "After a network partition between regions, some records cross twice",
    )

    def __init__(self, reason: Limit | KnownFault) -> None:
        self.link = reason.link
        self.quotation = reason.quotation
        self.kind = "limit" if isinstance(reason, Limit) else "known fault"
        # What a report prints beside the label.
        self.explanation = reason.link if isinstance(reason, Limit) else reason.description

    @property
    def label(self) -> str:
        """The exemption's name in reports."""
        return self.name.lower()

    @property
    def avoided_label(self) -> str:
        return f"{self.label}, avoided by a milder plan"

    def when(self, applies: bool) -> "Exemption | None":
        return self if applies else None


def describe_uses(uses: Counter[str]) -> list[str]:
    """Return a line for each exemption that was used or avoided, given its counts by label."""
    return [
        f"{uses[label]:>8} {label} ({one.kind}: {one.explanation})"
        for one in Exemption
        for label in (one.label, one.avoided_label)
        if uses[label]
    ]


class ExemptionLog:
    """The exemptions that one run has used, and the keys that have needed none."""

    def __init__(self, avoided: tuple[str, ...] = ()) -> None:
        """``avoided`` has the labels of the exemptions that the plan's generator has avoided."""
        self.uses = Counter(
            Exemption[label.upper()].avoided_label for label in avoided
        )  # By label.
        self.keys: set[str] = set()  # All keys of the workloads, each as ``table/key``.
        self._excused: set[str] = set()

    def use(self, exemption: Exemption | None, *subjects: str) -> bool:
        """Record that an exemption, if there is one, excuses these keys or whole tables."""
        if exemption is None:
            return False
        self.uses[exemption.label] += 1
        self._excused.update(subjects)
        return True

    def avoid(self, exemption: Exemption) -> None:
        """Record that a fault was made milder, because it could have needed an exemption."""
        self.uses[exemption.avoided_label] = 1  # Reports count such runs.

    @property
    def fully_checked_keys(self) -> int:
        return sum(self._excused.isdisjoint((key, key.partition("/")[0])) for key in self.keys)
