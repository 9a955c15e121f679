"""Lists the admin ports of all members, for Prometheus's HTTP service discovery.

The list follows the topology, and includes the members that are down, because Prometheus could
otherwise raise no alert for them. The topology has only the native ports, so each node states its
admin port in its status. If a member has never done so, its admin port is assumed to be as far from
its native port as this node's is, which holds for the default ports.
"""

from typing import Final

import msgspec

from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.client.net.addresses import Address, parse_address
from kvorum.model.cluster.host_checks import is_loopback, is_wildcard
from kvorum.model.cluster.machines import machines_of
from kvorum.model.cluster.regions import region_name
from kvorum.model.cluster.topology import Member, Topology

PORT_MAX: Final = 65_535
# Prometheus offers labels with this prefix for relabeling, and does not add them to any series.
LABEL_PREFIX: Final = "__meta_kvorum_"


class TargetGroup(msgspec.Struct):
    """The admin port of one node, with its name, machine, zone and region as labels."""

    targets: list[str]
    labels: dict[str, str]


class ScrapeTargets:
    """Remembers the admin ports that members have stated since this node started."""

    def __init__(self, own: Member, own_admin: Address) -> None:
        self._port_offset = own_admin.port - own.port
        # By member id and native address, so that a member that has moved is looked up again.
        self._stated = {(own.id, own.address): own_admin}

    def learn(self, topology: Topology, statuses: Statuses) -> None:
        for status in answers_in(statuses).values():
            member = topology.named(status.name)
            if member is not None and member.id == status.member and status.admin_address:
                self._stated[member.id, member.address] = parse_address(status.admin_address)

    def groups(self, topology: Topology) -> list[TargetGroup]:
        """Return a group for each member, except those that were declared lost."""
        groups = []
        for machine in machines_of(topology.members):
            for member in machine.members:
                if member.state == "lost":
                    continue
                labels = {
                    "node": member.name,
                    "machine": machine.name,
                    "zone": member.zone,
                    "region": region_name(member.region),
                }
                prefixed = {LABEL_PREFIX + name: value for name, value in labels.items()}
                groups.append(TargetGroup([str(self._target_of(member))], prefixed))
        return groups

    def _target_of(self, member: Member) -> Address:
        stated = self._stated.get((member.id, member.address))
        if stated is None:
            # The member has not responded since this node started, so guess its admin port.
            return Address(member.host, min(max(member.port + self._port_offset, 1), PORT_MAX))
        # Prometheus would take another machine's loopback address for its own.
        is_local = is_loopback(stated.host) and not is_loopback(member.host)
        return Address(member.host, stated.port) if is_local or is_wildcard(stated.host) else stated
