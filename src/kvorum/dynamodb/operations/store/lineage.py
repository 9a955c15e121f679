"""Detects that a table has been through a restore or a failover.

An item and its index entries are in different partitions. Backups copy one partition after another,
and each partition replicates to other regions independently. So after a restore or a failover, an
index may lack entries for items that survived. Each table description records the lineage under
which its indexes were last known to be complete. A node that reads a description from another
lineage treats the indexes as incomplete, without any message from the restore or the failover.
"""

from typing import Final

import msgspec

from kvorum.features.rebalancing.transitions import RECOVERY_EPOCH_JUMP
from kvorum.model.cluster.regions import primary_region_of
from kvorum.model.cluster.topology import Topology
from kvorum.model.tables import TableSettings, changed_at

# The first DynamoDB table can be up to this many seconds older than the catalog table, which stores
# the table descriptions. The reason is that the catalog table is created only when it is first
# needed.
CATALOG_CREATION_SECONDS: Final = 10


class Lineage(msgspec.Struct, frozen=True):
    """Identifies a period in which atomic tables have lost no acknowledged write."""

    # The id, in hex, of the table that stores the table descriptions. The id changes with each
    # restore, because a restore creates all tables anew.
    catalog: str
    # The number of regions that have been declared lost.
    removals: int
    # Identifies the current primary region. The value changes with every change of the primary,
    # even if an earlier primary region gets the role back.
    primary: str
    # How many times ``kvorum topology recover`` has been run. Operators run that command after
    # losing a majority of the nodes that vote on the topology, for example when the primary region
    # comes back with empty disks and is refilled from another region.
    recoveries: int = 0

    def precedes(self, other: "Lineage") -> bool:
        """Return whether ``other`` comes from a newer topology of the same cluster."""
        is_behind = self.removals < other.removals or self.recoveries < other.recoveries
        return self.catalog == other.catalog and is_behind


def lineage_of(topology: Topology, catalog: TableSettings) -> Lineage:
    """Return a value that changes with each restore or failover of the cluster.

    ``catalog`` is the table that stores the table descriptions.
    """
    region = primary_region_of(topology.members, topology.voters)
    moved_in = 0 if topology.home_change is None else topology.home_change.epoch
    primary = f"{region}/{moved_in}/{topology.removals.count(region)}"
    return Lineage(
        catalog.id.hex(), len(topology.removals), primary, topology.epoch // RECOVERY_EPOCH_JUMP
    )


def may_have_lost_writes(before: Lineage, now: Lineage) -> bool:
    """Return whether a restore or a failover may have happened between ``before`` and ``now``.

    A planned change of the primary region loses no writes to atomic tables, and neither does the
    loss of a secondary region.
    """
    if before.catalog != now.catalog or before.recoveries < now.recoveries:
        return True
    return before.removals < now.removals and before.primary != now.primary


def may_have_lost_writes_since(created: float, now: Lineage, catalog: TableSettings) -> bool:
    """Return whether a restore or failover may have affected a table from an earlier release.

    Earlier releases stored no ``Lineage`` to compare with. ``created`` is the table's creation time
    in seconds since 1970. A table that is older than the catalog table must have been restored,
    because a restore creates a new catalog table.
    """
    is_restored = changed_at(catalog) / 1_000_000 > created + CATALOG_CREATION_SECONDS
    return is_restored or now.removals > 0 or now.recoveries > 0
