"""The checks that ``kvorum leave`` and ``kvorum remove`` make before they change anything.

The cluster changes one member at a time, and would refuse only the last node of a machine, after
the others have begun to leave. The commands therefore first check the result of all changes.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from kvorum.base.quantities import counted
from kvorum.errors import BadRequest
from kvorum.features.rebalancing.member_changes import check_replica_count
from kvorum.model.cluster.machines import machines_of
from kvorum.model.cluster.regions import primary_region_of, region_name
from kvorum.model.cluster.topology import VOLATILE, Member, Topology
from kvorum.model.cluster.topology_history import with_note
from kvorum.wire.messages.membership_changes import MemberChange


def refuse_leave(
    topology: Topology, members: Sequence[Member], label: str, undo: bool, fewer_copies: bool
) -> list[Member]:
    """Return those of the members that have yet to leave, or with ``undo``, to stay.

    Raises ``BadRequest`` if there are none, or if they cannot leave. ``label`` has the names as the
    user typed them.
    """
    if all(member.state == "lost" for member in members):
        raise BadRequest(f"{label} was declared lost, and can only join again as a new node")
    pending = [member for member in members if member.state == ("leaving" if undo else "")]
    if not pending:
        raise BadRequest(
            f"{label} is not leaving"
            if undo
            else f"{label} is already leaving. `kvorum status` shows the progress, and `kvorum "
            f"leave {label} --undo` cancels the removal"
        )
    if not undo:
        check_removal(topology, pending, label, "leave", fewer_copies)
        if not fewer_copies:
            _check_durable_node_remains(topology, pending, label)
            if shortage := machine_shortage(topology, pending):
                raise BadRequest(
                    f"without {label}, {shortage}. Add another machine first, or allow it with "
                    "--fewer-copies"
                )
    return pending


def check_removal(
    topology: Topology, members: Sequence[Member], label: str, action: str, fewer_copies: bool
) -> None:
    """Raise ``BadRequest`` if the cluster would refuse to "leave" or "lose" one of the members."""
    staying = [member for member in topology.staying if member not in members]
    if not staying:
        raise BadRequest(f"without {label}, no node would be left in the cluster; stop it instead")
    home = primary_region_of(topology.members, topology.voters)
    if all(member.region != home for member in staying):
        raise BadRequest(
            f"without {label}, no node would be left in the primary region {region_name(home)}, "
            "which serves the atomic tables. Promote another region first: kvorum region promote "
            f"{region_name(staying[0].region)}"
        )
    state = "leaving" if action == "leave" else "lost"
    for number, member in enumerate(members):
        request = MemberChange(0, member.name, action, fewer_copies=fewer_copies)
        check_replica_count(with_state(topology, members[:number], state), request)


def with_state(topology: Topology, members: Sequence[Member], state: str) -> Topology:
    """Return the topology in which these members have another state, before any partition moves."""
    changed = tuple(
        replace(member, state=state) if member in members else member for member in topology.members
    )
    return with_note(topology, replace(topology, members=changed), 0)


def _check_durable_node_remains(topology: Topology, members: Sequence[Member], label: str) -> None:
    others = [member for member in topology.staying if member not in members]
    has_disk = any(member.disk and not member.disk.startswith(VOLATILE) for member in members)
    if has_disk and all(other.disk.startswith(VOLATILE) for other in others):
        raise BadRequest(
            f"the remaining nodes keep their data only in memory, so the data of {label} would be "
            "lost when they stop. Add a node with a disk first, or accept the risk with "
            "--fewer-copies"
        )


def machine_shortage(topology: Topology, members: Sequence[Member]) -> str:
    """Return a warning if removing the members would put several replicas on one machine, or ""."""
    for region in dict.fromkeys(member.region for member in members):
        before = [member for member in topology.staying if member.region == region]
        after = [member for member in before if member not in members]
        machines = len(machines_of(after))
        if machines < min(topology.n, len(after), len(machines_of(before))):
            return (
                f"{min(topology.n, len(after))} replicas would share "
                f"{counted(machines, 'machine')}, so one failure could make tables unavailable"
            )
    return ""
