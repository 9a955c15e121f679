"""Explains the state in which nodes cannot finish catching up, because an owner is unreachable.

It follows a power loss from which one machine has not returned. Gets and puts work, so the cluster
looks as if only that machine had failed. But backups are incomplete, and in tables that sync a
write on only one node, that machine alone may have some acknowledged writes.
"""

from msgspec.structs import replace

from kvorum.client.inspection_results import Statuses, TableDescription, answers_in
from kvorum.model.cluster.machines import names_of
from kvorum.model.cluster.topology import Topology
from kvorum.model.quorum import Durability
from kvorum.model.tables import TableSettings
from kvorum.status.fault_tolerance import (
    ALL_AVAILABLE,
    Margin,
    Tables,
    is_atomic,
    margin_of,
    tables_text,
)
from kvorum.status.node_states import available_members, restorable_of
from kvorum.status.read_quorums import has_sloppy_reads, readers_of
from kvorum.status.rebalance_progress import awaited_for_catch_up, partitions_catching_up


def current_margin(
    topology: Topology, statuses: Statuses, tables: Tables, has_outage: bool
) -> Margin:
    """Return ``margin_of`` these statuses, beginning with what waits, for whom, and what to do."""
    tables, answers = list(tables), answers_in(statuses)
    up, readers = available_members(topology, statuses), readers_of(topology, statuses)
    margin = margin_of(topology, tables, up, has_outage, readers)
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
        f"backups of {subject} are incomplete, so `kvorum backup` can fail without --incomplete"
    )
    if restorable_of(statuses):
        effects += ". The continuous backup keeps saving, but marks this time as a gap"
    if exposed := [table.name for table in tables if _can_miss_writes(table, spares_atomic)]:
        effects += f". Reads of {tables_text(exposed)} can miss writes that only {missing} stored"
    if len(affected) < len(tables):
        effects += ". Atomic and DynamoDB tables are not affected"
    elif any(map(is_atomic, tables)):
        effects += ". Listings of atomic tables can be refused"
    text = (
        f"Catching up on {', '.join(names_of(topology.members, waiting))} waits for {missing}. "
        f"Meanwhile, {effects}. Start "
        f"{missing}, or if that is impossible, make a backup with --incomplete and run "
        "`kvorum remove NAME --lost`."
    )
    rest = margin.text.replace(ALL_AVAILABLE, "All tables still serve gets and puts.")
    return replace(margin, text=f"{text} {rest}".strip())


def _can_miss_writes(table: TableDescription | TableSettings, has_kept_data: bool) -> bool:
    """Return whether a table's settings let reads of owners that are catching up miss a write."""
    is_synced = table.durability in (Durability.QUORUM, Durability.ALL, "quorum", "all")
    is_exact = has_kept_data or not has_sloppy_reads(table)
    return not is_atomic(table) and not (is_synced and table.w > 1 and is_exact)
