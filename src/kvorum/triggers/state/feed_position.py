"""The stored position of a trigger on an atomic table.

A position has a log index for each partition, which is too much for a lease: every renewal copies
the payload into a Raft log, where it would displace the changes that consumers still need. So the
payload has only the differences from a *checkpoint*, a separate record that never changes. A former
holder can write a checkpoint, but cannot make the lease refer to it.
"""

import zlib
from typing import Final, NamedTuple

import msgspec

from kvorum.client.locks.lease import Lease
from kvorum.errors import BadRequest
from kvorum.triggers.state.records import CHECKPOINTS, StateRecords

DIFFERENCES_MAX: Final = 64
INVALID: Final = (
    "the trigger's saved position is invalid. To discard it, start the trigger once with --anew "
    "(in Python, anew=True)"
)


class FeedPayload(msgspec.Struct):
    """The payload of the lease."""

    partitions: int
    checkpoint: str  # Empty if the differences are from zero.
    differences: dict[int, int]  # By partition.

    @classmethod
    def decode(cls, payload: bytes) -> "FeedPayload":
        try:
            return msgspec.json.decode(payload, type=cls)
        except msgspec.DecodeError as error:
            raise BadRequest(INVALID) from error

    def base(self, checkpoint: bytes | None) -> list[int]:
        """Return the position that the differences refer to, given the checkpoint's record."""
        if not self.checkpoint:
            return [0] * self.partitions
        try:
            return msgspec.json.decode(zlib.decompress(checkpoint or b""), type=list[int])
        except (msgspec.DecodeError, zlib.error) as error:
            raise BadRequest(INVALID) from error

    def position(self, base: list[int]) -> list[int]:
        return [index + self.differences.get(partition, 0) for partition, index in enumerate(base)]


class ListingPayload(msgspec.Struct):
    """The payload of the lease while a new trigger delivers the existing records.

    The position is nested, so that a reader that knows no listings fails instead of skipping one.
    """

    listed_until: bytes  # The engine key of the last handled record, or empty at the start.
    feed: FeedPayload  # The position from which the trigger continues after the listing.


def decode_payload(payload: bytes) -> tuple[FeedPayload, bytes | None]:
    """Return the position in a payload, and the progress of an unfinished listing, if any."""
    try:
        listing = msgspec.json.decode(payload, type=ListingPayload)
    except msgspec.DecodeError:
        return FeedPayload.decode(payload), None
    return listing.feed, listing.listed_until


class Progress(NamedTuple):
    """What a trigger has handled."""

    position: list[int]
    listed_until: bytes | None = None  # As in ``ListingPayload``; None if no listing remains.


class FeedPosition:
    """Loads and saves the position during one acquisition of the lease."""

    def __init__(self, lease: Lease, records: StateRecords) -> None:
        self._lease = lease
        self._records = records
        self._checkpoint = ""
        self._base: list[int] = []
        self._checkpoints_written = 0

    def load(self) -> Progress:
        payload, listed_until = decode_payload(self._lease.payload)
        self._base = payload.base(self._records.get(CHECKPOINTS, payload.checkpoint))
        self._checkpoint = payload.checkpoint
        return Progress(payload.position(self._base), listed_until)

    def clear(self) -> None:
        """Discard the saved position. Raises ``LockLost`` as ``save`` does."""
        if self._lease.payload:
            self._lease.write(b"")

    def save(self, position: list[int], listed_until: bytes | None = None) -> None:
        """Raises ``LockLost`` if another process has taken the lease."""
        if len(self._base) != len(position):
            self._checkpoint, self._base = "", [0] * len(position)
        differences = {
            partition: index - base
            for partition, (index, base) in enumerate(zip(position, self._base, strict=True))
            if index != base
        }
        outdated: list[str] = []
        if len(differences) > DIFFERENCES_MAX:
            # If the write of the lease succeeds, this list cannot include a successor's checkpoint.
            outdated = list(self._records.items(CHECKPOINTS))
            self._checkpoints_written += 1
            name = f"{self._lease.token}.{self._checkpoints_written}"
            self._records.set(CHECKPOINTS, name, zlib.compress(msgspec.json.encode(position)))
            self._checkpoint, self._base, differences = name, position, {}
        feed = FeedPayload(len(position), self._checkpoint, differences)
        payload = msgspec.json.encode(
            feed if listed_until is None else ListingPayload(listed_until, feed)
        )
        if payload != self._lease.payload:
            self._lease.write(payload)
        for name in outdated:
            self._records.delete(CHECKPOINTS, name)
