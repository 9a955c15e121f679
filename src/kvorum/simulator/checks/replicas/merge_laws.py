"""Checks the algebraic laws of merging on the records that occur in a simulation.

Replicas converge regardless of the order in which records arrive, and of duplicates, because
merging is idempotent, commutative, associative and lossless. The checker samples new records and
merges each with two earlier records of the same key.
"""

from typing import Final

from kvorum.model.records import merge as siblings
from kvorum.model.records.record import supersedes
from kvorum.simulator.reporter import Reporter

SAMPLE_EVERY: Final = 4  # One in this many new records is checked.


class MergeLaws:
    """Checks the merge laws on a sample of the stored records."""

    def __init__(self, reporter: Reporter) -> None:
        self._reporter = reporter
        self._seen = 0
        # The last two sampled records of each key.
        self._sampled: dict[bytes, tuple[bytes, bytes]] = {}

    def on_record(self, key: bytes, record: bytes) -> None:
        """Check the merge laws on a newly stored record, if it is selected for the sample."""
        self._seen += 1
        if self._seen % SAMPLE_EVERY:
            return
        older, newer = self._sampled.get(key, (record, record))
        self._sampled[key] = (newer, record)
        broken = broken_law(record, older, newer)
        if broken:
            texts = ", ".join(operand.hex() for operand in (record, older, newer))
            self._reporter.fail(f"merge: merging is not {broken} on {texts}")
        self._reporter.count("records merged by law")


def broken_law(a: bytes, b: bytes, c: bytes) -> str:
    """Return the law that merging violates on three records of one key, or an empty string."""
    merge = siblings.merge
    both = merge(a, b)
    if merge(a, a) != a or merge(both, b) != both:
        return "idempotent"
    if merge(b, a) != both:
        return "commutative"
    if merge(both, c) != merge(a, merge(b, c)):
        return "associative"
    if not supersedes(both, a) or not supersedes(both, b):
        return "lossless"
    return ""
