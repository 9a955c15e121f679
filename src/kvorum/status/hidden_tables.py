"""Finds the tables that another table of the same name hides (``model/tables.py``)."""

from collections.abc import Sequence

import msgspec

from kvorum.base.quantities import counted
from kvorum.client.inspection_results import TableDescription


class HiddenTable(msgspec.Struct, frozen=True):
    """A table that clients cannot reach. ``status --json`` prints these fields unchanged."""

    name: str
    id: str
    hidden_by: str  # The id of the table that is in use under this name.
    records: int | None  # None if the number is unknown.

    @property
    def warning(self) -> str:
        contents = "its records" if self.records is None else counted(self.records, "record")
        advice = "see 'Two tables have one name' in the manual's troubleshooting page"
        if self.records == 0:
            advice = f"remove it with `kvorum table drop {self.name} --id {self.id}`"
        return (
            f"several tables have the name {self.name}: clients use {self.hidden_by}, so the table "
            f"{self.id} with {contents} is hidden; {advice}"
        )


def hidden_tables(tables: Sequence[TableDescription]) -> list[HiddenTable]:
    """Return all tables but the one with the lowest id of each name."""
    in_use: dict[str, bytes] = {}
    hidden = []
    for table in sorted(tables, key=lambda table: (table.name, table.table_id)):
        used_id = in_use.setdefault(table.name, table.table_id)
        if used_id != table.table_id:
            hidden.append(
                HiddenTable(table.name, table.table_id.hex(), used_id.hex(), table.records)
            )
    return hidden
