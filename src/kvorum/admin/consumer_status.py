"""The backlogs of the consumers of ``follow()``, as JSON and as text."""

import msgspec

from kvorum.admin.json_views import duration_text
from kvorum.client.follow.results import ConsumerDescription


class Consumer(msgspec.Struct, forbid_unknown_fields=True):
    """A consumer that follows a table."""

    table: str
    name: str
    backlog: int | None  # The number of keys that await delivery, or null if it is unknown.
    is_exact: bool  # If false, the backlog is a lower bound.
    # The time since the consumer last asked for changes, or null if no running node has seen it.
    idle_us: int | None


def known_backlog(counted: int, is_exact: bool) -> int | None:
    """Return a count, or None if it is unfinished and zero, which would read as "up to date"."""
    return counted if counted or is_exact else None


def consumer_document(consumer: ConsumerDescription) -> Consumer:
    """Return the JSON view of a consumer."""
    idle_us = None if consumer.idle_seconds is None else round(consumer.idle_seconds * 1_000_000)
    backlog = known_backlog(consumer.backlog, consumer.is_exact)
    return Consumer(consumer.table, consumer.name, backlog, consumer.is_exact, idle_us)


def backlog_text(consumer: Consumer) -> str:
    """Return the backlog as "1,200", "at least 1,200" or "unknown"."""
    if consumer.backlog is None:
        return "unknown"
    return f"{'' if consumer.is_exact else 'at least '}{consumer.backlog:,}"


def activity_text(consumer: Consumer) -> str:
    """Return when the consumer last asked for changes, such as "5 s ago"."""
    return "unknown" if consumer.idle_us is None else f"{duration_text(consumer.idle_us)} ago"
