"""Explains the state in which nodes cannot finish catching up, because an owner is unreachable.

It follows a power loss from which one machine has not returned. Gets and puts work, so the cluster
looks as if only that machine had failed, but it alone may have some acknowledged writes.
"""

from msgspec.structs import replace

from kvorum.api.admin.status.backup_status import restorable_of
from kvorum.api.admin.status.fault_tolerance import (
    ALL_AVAILABLE,
    Margin,
    Tables,
    is_atomic,
    margin_of,
    tables_text,
)
from kvorum.api.admin.status.node_states import available_members, readable_members
from kvorum.api.admin.status.rebalance_progress import awaited_for_catch_up, partitions_catching_up
from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.model.cluster.machines import names_of
from kvorum.model.cluster.topology import Topology


def current_margin(
    topology: Topology, statuses: Statuses, tables: Tables, has_outage: bool
) -> Margin:
    """Return ``margin_of`` these statuses, beginning with what waits, for whom, and what to do."""
    tables, answers = list(tables), answers_in(statuses)
    up, readable = available_members(topology, statuses), readable_members(statuses, topology)
    margin = margin_of(topology, tables, up, has_outage, readable)
    awaited = {member.id for member in awaited_for_catch_up(topology, statuses)}
    if not awaited:
        return margin
    waiting = {one.member for one in answers.values() if set(one.catch_up_awaits) - answers.keys()}
    missing = ", ".join(names_of(topology.members, awaited))
    spares_atomic = all(
        one.has_synced_writes for one in answers.values() if partitions_catching_up(one)
    )
    affected = [table.name for table in tables if not (spares_atomic and is_atomic(table))]
    subject = tables_text(affected) if spares_atomic and affected else "any table"
    effects = (
        f"reads, listings and exports of {subject} can miss these writes, and backups are "
        "incomplete, so `kvorum backup` can fail without --incomplete"
    )
    if restorable_of(statuses):
        effects += ". The continuous backup keeps saving, but marks this time as a gap"
    if len(affected) < len(tables):
        effects += ". Atomic and DynamoDB tables are not affected"
    elif any(map(is_atomic, tables)):
        effects += ". Listings of atomic tables can be refused"
    text = (
        f"Catching up on {', '.join(names_of(topology.members, waiting))} waits for {missing}, "
        f"which may have the only replica of some writes. Meanwhile, {effects}. Start "
        f"{missing}, or if that is impossible, make a backup with --incomplete and run "
        "`kvorum remove NAME --lost`."
    )
    rest = margin.text.replace(ALL_AVAILABLE, "All tables still serve gets and puts.")
    return replace(margin, text=f"{text} {rest}".strip())
