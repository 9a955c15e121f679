"""Combines the statuses of nodes into the replication lag of a whole region."""

from collections.abc import Iterator, Mapping

from kvorum.model.cluster.regions import primary_region_of, region_name
from kvorum.model.cluster.topology import Topology
from kvorum.wire.messages import LAG_UNKNOWN, RegionStatus, StatusAnswer

Answers = Mapping[str, StatusAnswer]  # The statuses of the nodes that responded, by name.


def lag_into(topology: Topology, answers: Answers, target: str) -> int:
    """Return the replication lag from all other regions to ``target``, in microseconds.

    The result is ``LAG_UNKNOWN`` if the lag is not known. Normally the nodes of each source region
    report the lag. If none of them responds, the reports of the target region's nodes are used.
    """
    lags: list[int] = []
    for source in _others(topology, target):
        outgoing = [status.behind for status in _reports(topology, answers, source, target)]
        if outgoing:
            # Include every node's report, so that the result is "unknown" if any one node does not
            # know the lag.
            lags += outgoing
        else:
            incoming = _reports(topology, answers, target, source)
            lags.append(max((status.incoming_lag for status in incoming), default=LAG_UNKNOWN))
    return _largest(lags)


def last_lag_into(topology: Topology, answers: Answers, target: str) -> int:
    """Return the replication lag that ``target`` had at its last contact with other regions.

    If another region stopped at that moment, the lag bounds what a failover loses. For example,
    with a lag of 5 s, at most the stopped region's last 5 s of writes are lost.
    """
    lags: list[int] = []
    for source in _others(topology, target):
        incoming = _reports(topology, answers, target, source)
        lags.append(max((status.last_incoming_lag for status in incoming), default=LAG_UNKNOWN))
    return _largest(lags)


def atomic_lags_into(topology: Topology, answers: Answers, target: str) -> tuple[int, int]:
    """Return the lag and the last known lag of atomic and DynamoDB tables in a secondary region.

    Each report is an upper bound, and a broken link can keep a node from hearing the latest one.
    The smallest therefore counts.
    """
    primary = primary_region_of(topology.members, topology.voters)
    incoming = list(_reports(topology, answers, target, primary))
    reports = [*_reports(topology, answers, primary, target), *incoming]
    lags = [status.atomic_lag for status in reports if status.atomic_lag >= 0]
    # The last contact of the region is that of the node with the most recent one.
    heard = [status for status in incoming if status.last_atomic_lag >= 0]
    contact = min((one.atomic_lag - one.last_atomic_lag for one in heard), default=0)
    last = min((one.atomic_lag - contact for one in heard), default=LAG_UNKNOWN)
    return min(lags, default=LAG_UNKNOWN), last


def _others(topology: Topology, region: str) -> list[str]:
    return [other for other in topology.regions if other != region]


def _reports(topology: Topology, answers: Answers, by: str, about: str) -> Iterator[RegionStatus]:
    """Yield what the responding nodes of the region ``by`` report about the region ``about``."""
    for member in topology.members:
        if member.region == by and member.name in answers:
            for status in answers[member.name].regions:
                if status.name == region_name(about):
                    yield status


def _largest(lags: list[int]) -> int:
    return LAG_UNKNOWN if not lags or min(lags) < 0 else max(lags)
