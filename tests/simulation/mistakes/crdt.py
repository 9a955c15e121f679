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


def _corrupt_changes(patch: Patch, corrupt: Callable[..., bytes]) -> None:
    """Pass the result of every change through ``corrupt`` before it is stored."""
    original = version_writer.apply_element_change

    def changed(record: bytes, read: bytes, *arguments: Any) -> tuple[bytes, bytes]:
        result, last = original(record, b"", *arguments)
        return corrupt(record, read, result), last

    patch.setattr(version_writer, "apply_element_change", changed)


def drops_the_other_elements(patch: Patch) -> None:
    """A change replaces the entire record, as a put does."""

    def corrupt(record: bytes, read: bytes, result: bytes) -> bytes:
        old = merge.values_by_dot(record) if record else {}
        alive = merge.values_by_dot(result)
        new = {dot: value for dot, value in alive.items() if dot not in old}
        return merge.encode(merge.dot_set_of(result), new or alive)

    _corrupt_changes(patch, corrupt)


def supersedes_every_element_that_it_read(patch: Patch) -> None:
    """A change also removes the elements that only other replicas have."""

    def corrupt(record: bytes, read: bytes, result: bytes) -> bytes:
        seen = merge.dot_set_of(result)
        if read:
            seen.merge(merge.dot_set_of(read))
        return merge.encode(seen, merge.values_by_dot(result))

    _corrupt_changes(patch, corrupt)


# Mistakes in counters.


def continues_every_slot(patch: Patch) -> None:
    """A store takes over the counter slots of other stores, which keep adding to them too."""

    def counted(record: bytes, amount: int, dot: bytes, clock: int) -> bytes:
        covered = DotSet()
        for value in map(Value, split_values(record) if record else []):
            if not value.tombstone:
                amount += int.from_bytes(value.data, "little", signed=True)
                covered.add(value.dot)
        data = amount.to_bytes(8, "little", signed=True)
        slot = pack_value(dot, clock, 0, NO_PUT_ID, False, b"", data)
        return merge.update(record or None, covered, slot)

    patch.setattr(version_writer, "increment_counter", counted)


def retries_changes_on_another_node(patch: Patch) -> None:
    """A client retries a change of unknown outcome on the next node, which applies it again."""
    patch.setattr(crdt_types, "PutOptions", partial(PutOptions, retry=True))
    patch.setattr(validation, "REPEATABLE", 0)
    applies_timed_out_changes(patch)


def forgets_the_slots_that_it_deletes(patch: Patch) -> None:
    """A delete supersedes the slots that it read, but their stores continue from the old sums."""

    def cleared(record: bytes, read: bytes, dot: bytes, clock: int) -> bytes:
        seen = DotSet()
        for source in (record, read):
            if source:
                seen.merge(merge.dot_set_of(source))
        tombstone = pack_value(dot, clock, 0, NO_PUT_ID, True, b"", b"")
        return merge.update(record or None, seen, tombstone)

    patch.setattr(version_writer, "clear_counter", cleared)


def writes_fields_without_reading_them(patch: Patch) -> None:
    """A write to a field loses to an earlier write that its coordinator has not received."""
    original = version_writer.apply_element_change
    patch.setattr(
        version_writer,
        "apply_element_change",
        lambda record, read, *arguments: original(record, b"", *arguments),
    )
    patch.setattr(
        VersionWriter, "_tick_lww", lambda self, floor, read: self.clock.tick(self._env.wall)
    )


def applies_timed_out_changes(patch: Patch) -> None:
    """A node that was paused applies queued changes although their clients have timed out."""
    patch.setattr(put, "is_late", lambda put: False)
    patch.setattr(put, "is_expired", lambda put, age: False)
