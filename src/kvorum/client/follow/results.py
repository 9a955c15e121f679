"""The objects that ``table.follow()`` and ``client.consumers()`` return."""

from dataclasses import dataclass
from typing import Any, Generic

from kvorum.base.overrides import override
from kvorum.client.arguments import BYTES, V
from kvorum.client.listing import key_of
from kvorum.client.results import Found, elements_of
from kvorum.model.consumers import consumer_of
from kvorum.model.quorum import Resolution
from kvorum.wire.codec import MessageInvalid
from kvorum.wire.messages.consumers import ConsumerEntry


class LatestChange(Generic[V]):
    """The latest state of a key that has changed, as ``table.follow()`` delivers it.

    - ``key``, ``sort_key``: bytes, or text if the table was opened with ``values=``.
    - ``index``: a number that grows with each delivery of the key. A worker that was suspended for
      longer than its lease may deliver an outdated state, which has a lower index.
    - ``is_new``: whether the key has a value, and had none in the consumer's last confirmed
      delivery.
    - ``found``: the result of the get that read this state, with its context and siblings.
    """

    __slots__ = ("found", "index", "is_new", "key", "record_key", "sort_key")

    def __init__(
        self, record_key: tuple[bytes, bytes], found: Found[V], index: int, is_new: bool
    ) -> None:
        as_text = found._codec is not BYTES
        self.record_key = record_key  # The key and the sort key as bytes.
        self.key: Any = key_of(record_key[0], as_text)
        self.sort_key: Any = key_of(record_key[1], as_text)
        self.found = found
        self.index = index
        self.is_new = is_new

    @property
    def deleted(self) -> bool:
        """Whether the key has no value, because it was deleted or has expired."""
        return not self.found

    @property
    def value(self) -> Any:
        """The key's value, or None if it has none. It is a ``set`` or ``dict`` for those tables.

        Raises ``SiblingsError`` if the key has several values, and ``UndecodableValue`` if the
        codec rejects the value.
        """
        found = self.found
        if found and found.resolution is Resolution.SET:
            return elements_of(found)
        if found and found.resolution is Resolution.MAP:
            return found.fields
        return found.value

    @property
    def values(self) -> tuple[V, ...]:
        """All values of the key, as in ``Found.values``. There are several if it has siblings."""
        return self.found.values

    @override
    def __repr__(self) -> str:
        return (
            f"LatestChange(key={self.key!r}, sort_key={self.sort_key!r}, found={self.found!r}, "
            f"index={self.index})"
        )


@dataclass(frozen=True, slots=True)
class ConsumerDescription:
    """A consumer of ``table.follow()``.

    - ``table``, ``name``: the followed table and the consumer's name.
    - ``backlog``: the number of keys that await delivery.
    - ``is_exact``: if false, ``backlog`` is a lower bound. Nodes count only a few hundred keys
      per partition (``consumer_notes_max``), and none in partitions without an available owner.
    - ``idle_seconds``: the time since a worker last asked for changes, or None if none has since
      the nodes were started.
    """

    table: str
    name: str
    backlog: int
    is_exact: bool
    idle_seconds: float | None


def describe_consumers(entries: list[ConsumerEntry]) -> list[ConsumerDescription]:
    """Return the descriptions of consumers, sorted by table and name."""
    described = []
    for entry in entries:
        consumer = consumer_of(entry.receipts_table)
        if consumer is None:
            raise MessageInvalid(
                f"{entry.receipts_table!r} is not a table that stores the progress of a consumer"
            )
        idle_seconds = None if entry.idle_for < 0 else entry.idle_for / 1_000_000
        described.append(
            ConsumerDescription(
                entry.table, consumer.name, entry.backlog, entry.is_exact, idle_seconds
            )
        )
    return sorted(described, key=lambda consumer: (consumer.table, consumer.name))
