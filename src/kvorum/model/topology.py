"""An alias of ``model/cluster/topology.py``, for programs and pickles that name this module."""

from kvorum.model.cluster.topology import (
    EpochNote,
    HomeChange,
    Member,
    PartitionEntry,
    Topology,
    TopologyInvalid,
    Word,
)

__all__ = [
    "EpochNote",
    "HomeChange",
    "Member",
    "PartitionEntry",
    "Topology",
    "TopologyInvalid",
    "Word",
]
