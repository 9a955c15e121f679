"""Checks the state that a restore chooses without ``--at``, against what the clients have seen.

The restore may ask the operator to choose. Otherwise its state has every acknowledged write that
the backup can supply, apart from those of a brief final gap, which it must mention.
"""

from collections.abc import Iterator
from typing import Final

from kvorum.simulator.checks.backup.restore_points import Key, NumberedWrite, RestorePointChecker
from kvorum.simulator.plans.plan import SECOND

NOTED_GAP_MAX_US: Final = 10 * SECOND


def omitted_writes(
    checker: RestorePointChecker, restored: dict[Key, bytes], saved: dict[Key, bytes], until: int
) -> Iterator[NumberedWrite]:
    """Yield the writes that were acknowledged by ``until``, and that only ``saved`` contains."""
    for key in sorted(saved.keys() & checker.by_key.keys()):
        found = checker.numbers_in(key, restored.get(key, b""))
        for number in sorted(checker.numbers_in(key, saved[key]) - found):
            write = checker.writes[number]
            if write.acked_at <= until and not write.expires:
                yield write


def is_skipped_silently(write: NumberedWrite, restored_at: int, note: str) -> bool:
    """Return whether an omitted write is so late that the operator should have been told more."""
    return write.began_at > restored_at + (NOTED_GAP_MAX_US if "--incomplete" in note else 0)
