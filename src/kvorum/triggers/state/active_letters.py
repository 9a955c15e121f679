"""The dead letters of a trigger, as its active process maintains them."""

from collections.abc import Iterable
from datetime import datetime

from kvorum.base.overrides import override
from kvorum.model.tables import DEAD_LETTERS
from kvorum.triggers.dead_letters import FORCED, DeadLetter, DeadLetters, read_letters
from kvorum.triggers.event import Event, RecordKey
from kvorum.triggers.log import logger
from kvorum.triggers.sources.source import Source
from kvorum.triggers.state.migration import is_current
from kvorum.triggers.state.records import (
    LETTERS,
    RETRIES,
    SUPERSEDED,
    LegacyLetterRecords,
    StateRecords,
)


class ActiveLetters(DeadLetters):
    """Writes only while the source has its lease, and marks dead letters as superseded."""

    def __init__(self, source: Source) -> None:
        super().__init__(source.client, source.table, source.name)
        self._source_table = table = source.source_table
        self._own = StateRecords(source.client, DEAD_LETTERS, table.id, source.name, source.check)
        # The ids and indexes of the dead letters that a delivery can supersede, by record.
        self._watched: dict[RecordKey, dict[str, int]] = {}

    @override
    def _records(self) -> StateRecords:
        return self._own

    def load(self) -> None:
        """Take over from the previous active process."""
        self._migrate()
        self._watched = {}
        for letter in self.all():
            if not letter.is_superseded:
                self._watch(letter.event)

    def _migrate(self) -> None:
        legacy = LegacyLetterRecords(self._client, self._table, self._name)
        if not legacy.is_registered():
            return
        table = self._source_table
        for letter in read_letters(legacy):
            if table.has_log and not is_current(self._client, table, letter.event):
                self._own.set(SUPERSEDED, letter.id, b"")
        for group in legacy.groups():
            for item, value in legacy.items(group).items():
                self._own.set(group, item, value)
        self._own.register()
        legacy.clear()

    def _watch(self, event: Event) -> None:
        if self._source_table.has_log:  # Otherwise a retry delivers the key's current state.
            self._watched.setdefault(event.record_key, {})[event.id] = int(event.index)

    @override
    def add(self, event: Event, error: str, failed_at: datetime | None = None) -> None:
        super().add(event, error, failed_at)
        self._watch(event)

    def note_delivered(self, events: Iterable[Event]) -> None:
        """Mark the dead letters that these events supersede, before they are acknowledged."""
        for event in events:
            key = event.record_key
            if (watched := self._watched.get(key)) is None:
                continue
            for letter_id, index in list(watched.items()):
                if index < int(event.index):
                    if self._own.get(LETTERS, letter_id) is not None:
                        self._own.set(SUPERSEDED, letter_id, b"")
                    del watched[letter_id]
            if not watched:
                del self._watched[key]

    def confirm_retry(self, letter: DeadLetter) -> bool:
        """Return whether to deliver a queued dead letter, which may have been superseded since."""
        request = self._own.get(RETRIES, letter.id)
        if request is None:
            return False  # It was discarded.
        if request == FORCED or self._own.get(SUPERSEDED, letter.id) is None:
            return True
        self.dequeue(letter.id)
        logger.warning(
            "the dead letter %s is not retried, because %s has a newer change. Discard the dead "
            "letter, or retry it with --force",
            letter.id,
            letter.event.describe(),
        )
        return False
