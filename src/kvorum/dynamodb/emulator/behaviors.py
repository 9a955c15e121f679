"""The behaviors of strict mode, by the names with which users switch them off."""

from collections.abc import Iterable
from enum import StrEnum


class Behavior(StrEnum):
    """One way in which AWS is allowed to be less convenient than an ordinary emulator."""

    NEW_TABLES = "new-tables"
    STALE_READS = "stale-reads"
    STALE_INDEXES = "stale-indexes"
    SHORT_PAGES = "short-pages"
    UNPROCESSED_ITEMS = "unprocessed-items"
    BATCH_ORDER = "batch-order"
    SCAN_ORDER = "scan-order"
    EMPTY_STREAM_PAGES = "empty-stream-pages"
    LATE_EXPIRY = "late-expiry"
    CONFLICTS = "conflicts"
    CAPACITY = "capacity"


def behaviors_named(names: Iterable[str]) -> frozenset[Behavior]:
    """Return the named behaviors. Raises ``ValueError`` for an unknown name.

    Each element of ``names`` may list several names, separated by commas.
    """
    behaviors = set[Behavior]()
    for name in ",".join(names).replace(",", " ").split():
        try:
            behaviors.add(Behavior(name.lower().replace("_", "-")))
        except ValueError:
            known = ", ".join(Behavior)
            raise ValueError(f"strict mode has no behavior {name!r}; it has {known}") from None
    return frozenset(behaviors)


def behaviors_without(names: Iterable[str]) -> frozenset[Behavior]:
    """Return all behaviors but the named ones. Raises ``ValueError`` for an unknown name."""
    return frozenset(Behavior) - behaviors_named(names)
