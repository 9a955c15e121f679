"""Counts the dead letters of all triggers from their keys, without reading the stored changes."""

from kvorum.client.inspection_results import TableDescription
from kvorum.model.dynamodb_names import public_names
from kvorum.model.tables import DEAD_LETTERS
from kvorum.model.trigger_state import state_key
from kvorum.triggers.state.queries import Steps, list_keys

LetterCounts = dict[tuple[str, str], int]  # By the names of the table and the trigger.


def count_dead_letters(tables: list[TableDescription]) -> Steps[LetterCounts]:
    """Return the number for each trigger whose state the caller may read, even if it is 0.

    ``triggers/state/records.py`` describes the keys. Raises ``KvorumError``.
    """
    names = {state_key(table.table_id): public_names([table.name])[0] for table in tables}
    public = set(names.values())
    current: LetterCounts = {}
    legacy: LetterCounts = {}
    if any(table.name == DEAD_LETTERS for table in tables):
        for key, sort_key in (yield from list_keys(DEAD_LETTERS)):
            if key in names:
                counts, table, rest = current, names[key], sort_key.partition("/")[0]
            else:
                # Compatibility with data of 4a426a3: its keys are TABLE/NAME and TABLE/NAME#GROUP.
                counts, (table, _, rest) = legacy, key.partition("/")
            name, group, _ = rest.partition("#")
            if table in public:
                counts[table, name] = counts.get((table, name), 0) + (not group)
    # Both formats have the same letters while they are being migrated.
    return {key: max(current.get(key, 0), legacy.get(key, 0)) for key in current | legacy}
