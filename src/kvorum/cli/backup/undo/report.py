"""Prints the outcomes of an undo: counts and examples, or with ``--json`` a line for each key."""

from collections import Counter
from os.path import commonprefix
from typing import Final

import msgspec

from kvorum.backup.undo.contents import Contents
from kvorum.backup.undo.reverter import WRITING_OUTCOMES, KeyResult, Outcome, TableUndo
from kvorum.base.text_encoding import cut_text
from kvorum.cli.backup.output import contents_text, entry_document
from kvorum.cli.backup.undo.dynamodb_items import ItemUndo
from kvorum.cli.data.export import json_text
from kvorum.cli.framework.output import out, shown

EXAMPLES_PER_OUTCOME: Final = 3
# An example of long values begins this many bytes before their first difference.
LEADING_BYTES: Final = 24
ITEM_BYTES: Final = 200  # How much of a DynamoDB item an example shows.
# The words for each outcome in a dry run, and after the writes.
LABELS: Final = {
    Outcome.RESTORED: ("to restore", "restored"),
    Outcome.DELETED: ("to delete", "deleted"),
    Outcome.OVERWRITTEN: ("to overwrite", "overwritten"),
    Outcome.ALREADY_REVERTED: ("already reverted", "already reverted"),
    Outcome.CONFLICT: ("in conflict", "in conflict"),
    Outcome.FAILED: ("failed", "failed"),
}


class Report:
    """The counts and a few examples of one pass over the changed keys."""

    def __init__(self, tables: list[TableUndo], dry_run: bool) -> None:
        self._tables = {table.table_id: table for table in tables}
        self.dry_run = dry_run
        self.counts = Counter[Outcome]()
        self.first_failure = ""
        self._examples: dict[Outcome, list[list[str]]] = {outcome: [] for outcome in Outcome}

    def add(self, result: KeyResult) -> None:
        self.counts[result.outcome] += 1
        if len(examples := self._examples[result.outcome]) < EXAMPLES_PER_OUTCOME:
            examples.append(self._row(result))
        if result.error is not None and not self.first_failure:
            self.first_failure = f"{shown(result.change.key)}: {result.error}"

    @property
    def writes(self) -> int:
        return sum(self.counts[outcome] for outcome in WRITING_OUTCOMES)

    @property
    def summary(self) -> str:
        counted = [outcome for outcome in Outcome if self.counts[outcome]]
        parts = [f"{self.counts[outcome]:,} {self._label(outcome)}" for outcome in counted]
        return ", ".join(parts) or "no selected key has changed in this period"

    def show_examples(self) -> None:
        """Print examples. After the writes, only the keys that need attention are of interest."""
        outcomes = [*(WRITING_OUTCOMES if self.dry_run else ()), Outcome.CONFLICT, Outcome.FAILED]
        if rows := [row for outcome in outcomes for row in self._examples[outcome]]:
            out.table(["!example", "table", "key", "before", "after", "now"], rows)

    def document(self, result: KeyResult) -> dict[str, object]:
        """Return the JSON line for one key."""
        table = self._tables[result.change.table_id]
        document: dict[str, object] = {
            "table": table.name,
            "key": json_text(result.change.key),
            "sort_key": json_text(result.change.sort_key),
            "outcome": result.outcome.value,
        }
        states = {"before": result.before, "after": result.after, "current": result.current}
        is_item = isinstance(table, ItemUndo)
        for name, contents in states.items():
            document[name] = [entry_document(table.resolution, is_item, each) for each in contents]
        return document if result.error is None else document | {"error": str(result.error)}

    def _label(self, outcome: Outcome) -> str:
        planned, done = LABELS[outcome]
        return planned if self.dry_run else done

    def _row(self, result: KeyResult) -> list[str]:
        change, table = result.change, self._tables[result.change.table_id]
        key = shown(change.key) + (f" / {shown(change.sort_key)}" if change.sort_key else "")
        states = [result.before, result.after, result.current]
        if isinstance(table, ItemUndo):
            return [self._label(result.outcome), table.name, key, *_differing_attributes(states)]
        texts = [contents_text(table.resolution, state) for state in states]
        shared = commonprefix(texts)  # noqa: RUF071 (these are not paths)
        if (hidden := len(shared) - LEADING_BYTES) > len("..."):
            texts = [b"..." + text[len(cut_text(text, hidden)) :] for text in texts]
        return [self._label(result.outcome), table.name, key, *map(shown, texts)]


def _differing_attributes(states: list[Contents]) -> list[str]:
    """Describe the versions of a DynamoDB item by the attributes in which they differ."""
    items = [msgspec.json.decode(state[0].data) if state else {} for state in states]
    names = sorted({name for item in items for name in item})
    differing = [
        name for name in names if any(each.get(name) != items[0].get(name) for each in items)
    ]

    def text(name: str, item: dict[str, dict[str, object]]) -> bytes:
        value = msgspec.json.encode(*item[name].values()) if name in item else b"(absent)"
        return name.encode() + b"=" + value

    return [
        shown(b", ".join(text(name, item) for name in differing), ITEM_BYTES) if item else "(none)"
        for item in items
    ]
