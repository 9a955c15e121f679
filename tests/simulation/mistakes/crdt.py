"""Deliberate mistakes in sets, maps and counters, which ``test_crdts.py`` must catch."""

from collections.abc import Callable
from functools import partial
from typing import Any

from kvorum.client.api import crdt_types
from kvorum.client.arguments import PutOptions
from kvorum.model.records import merge
from kvorum.model.records.record import NO_PUT_ID, Value, pack_value, split_values
from kvorum.model.records.version_vector import DotSet
from kvorum.protocol.replicas import version_writer
from kvorum.protocol.replicas.version_writer import VersionWriter
from kvorum.protocol.requests import put, validation
from tests.simulation.mistakes.core import Patch

# Mistakes in changes to sets and maps.


def _changes_by(patch: Patch, spoil: Callable[..., bytes]) -> None:
    """Pass the result of every change through ``corrupt`` before it is stored."""
    honest = version_writer.apply_element_change

    def changed(record: bytes, read: bytes, *given: Any) -> tuple[bytes, bytes]:
        made, last = honest(record, b"", *given)
        return spoil(record, read, made), last

    patch.setattr(version_writer, "apply_element_change", changed)


def drops_the_other_elements(patch: Patch) -> None:
    """A change replaces the entire record, as a put does."""

    def spoil(record: bytes, read: bytes, made: bytes) -> bytes:
        old = merge.values_by_dot(record) if record else {}
        alive = merge.values_by_dot(made)
        new = {dot: value for dot, value in alive.items() if dot not in old}
        return merge.encode(merge.dot_set_of(made), new or alive)

    _changes_by(patch, spoil)


def claims_to_have_replaced_all_that_it_read(patch: Patch) -> None:
    """A change also removes the elements that only other replicas have."""

    def spoil(record: bytes, read: bytes, made: bytes) -> bytes:
        seen = merge.dot_set_of(made)
        if read:
            seen.merge(merge.dot_set_of(read))
        return merge.encode(seen, merge.values_by_dot(made))

    _changes_by(patch, spoil)


# Mistakes in counters.


def continues_every_slot(patch: Patch) -> None:
    """A store takes over the counter slots of other stores, which keep adding to them too."""

    def counted(record: bytes, amount: int, dot: bytes, clock: int) -> bytes:
        found = DotSet()
        for value in map(Value, split_values(record) if record else []):
            if not value.tombstone:
                amount += int.from_bytes(value.data, "little", signed=True)
                found.add(value.dot)
        data = amount.to_bytes(8, "little", signed=True)
        slot = pack_value(dot, clock, 0, NO_PUT_ID, False, b"", data)
        return merge.update(record or None, found, slot)

    patch.setattr(version_writer, "increment_counter", counted)


def repeats_changes_elsewhere(patch: Patch) -> None:
    """A client retries a change of unknown outcome on the next node, which applies it again."""
    patch.setattr(crdt_types, "PutOptions", partial(PutOptions, retry=True))
    patch.setattr(validation, "REPEATABLE", 0)


def forgets_the_slots_that_it_deletes(patch: Patch) -> None:
    """A delete supersedes the slots that it read, but their stores continue from the old sums."""

    def cleared(record: bytes, read: bytes, dot: bytes, clock: int) -> bytes:
        seen = DotSet()
        for each in (record, read):
            if each:
                seen.merge(merge.dot_set_of(each))
        note = pack_value(dot, clock, 0, NO_PUT_ID, True, b"", b"")
        return merge.update(record or None, seen, note)

    patch.setattr(version_writer, "clear_counter", cleared)


def writes_fields_without_reading_them(patch: Patch) -> None:
    """A write to a field loses to an earlier write that its coordinator has not received."""
    honest = version_writer.apply_element_change
    patch.setattr(
        version_writer,
        "apply_element_change",
        lambda record, read, *given: honest(record, b"", *given),
    )
    patch.setattr(
        VersionWriter, "_tick_lww", lambda self, floor, read: self.clock.tick(self._env.wall)
    )


def begins_what_nobody_waits_for(patch: Patch) -> None:
    """A node that was paused applies queued changes although their clients have timed out."""
    patch.setattr(put, "is_late", lambda put: False)
