"""Combines the statuses of nodes into the replication lag of a whole region."""

from collections.abc import Iterator, Mapping

from kvorum.model.cluster.regions import region_name
from kvorum.model.cluster.topology import Topology
from kvorum.wire.messages import LAG_NOT_MEASURED, LAG_UNKNOWN, RegionStatus, StatusAnswer

Answers = Mapping[str, StatusAnswer]  # The statuses of the nodes that responded, by name.


def lag_into(topology: Topology, answers: Answers, target: str) -> int:
    """Return the lag from all other regions to ``target`` in microseconds, or ``LAG_UNKNOWN``.

    For a source region that does not answer, the nodes of the target region know the lag.
    """
    lags: list[int] = []
    for source in _others(topology, target):
        outgoing = [status.behind for status in _reports(topology, answers, source, target)]
        if outgoing:
            # A single unknown value makes the result unknown, because nodes of older releases
            # understate the lag.
            lags += outgoing
        else:
            incoming = _reports(topology, answers, target, source)
            lags.append(max((status.incoming_lag for status in incoming), default=LAG_UNKNOWN))
    return _largest(lags)


def last_lag_into(topology: Topology, answers: Answers, target: str) -> int:
    """Return the lag that ``target`` had when it last heard from each other region.

    If a region has stopped at that moment, a failover loses at most its writes of this duration.
    """
    lags: list[int] = []
    for source in _others(topology, target):
        incoming = _reports(topology, answers, target, source)
        lags.append(max((status.last_incoming_lag for status in incoming), default=LAG_UNKNOWN))
    return _largest(lags)


def nodes_without_lag_measurement(answers: Answers) -> list[str]:
    """Return the nodes whose release does not take part in measuring the lag."""
    return [
        name
        for name, answer in answers.items()
        if any(region.last_incoming_lag == LAG_NOT_MEASURED for region in answer.regions)
    ]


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
