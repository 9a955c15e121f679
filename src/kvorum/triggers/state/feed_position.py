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
        return _decode_checkpoint(checkpoint) if self.checkpoint else [0] * self.partitions

    def position(self, base: list[int]) -> list[int]:
        return [index + self.differences.get(partition, 0) for partition, index in enumerate(base)]


class ListingPayload(msgspec.Struct):
    """The payload of the lease while a new trigger delivers the existing records.

    The position is nested, so that a reader that knows no listings fails instead of skipping one.
    """

    start: str  # The name of the checkpoint with the position at which the trigger has started.
    listed_until: bytes
    feed: FeedPayload


def decode_payload(payload: bytes) -> tuple[FeedPayload, ListingPayload | None]:
    """Return the position in a payload, and the progress of an unfinished listing, if any."""
    try:
        listing = msgspec.json.decode(payload, type=ListingPayload)
    except msgspec.DecodeError:
        return FeedPayload.decode(payload), None
    return listing.feed, listing


def _decode_checkpoint(record: bytes | None) -> list[int]:
    try:
        return msgspec.json.decode(zlib.decompress(record or b""), type=list[int])
    except (msgspec.DecodeError, zlib.error) as error:
        raise BadRequest(INVALID) from error


class Listing(NamedTuple):
    """The progress of a new trigger through the records that its feed lacks."""

    start: list[int]  # The position at which the trigger has started.
    listed_until: bytes  # The engine key of the last handled record, or empty.


class FeedPosition:
    """Loads and saves the position during one acquisition of the lease."""

    def __init__(self, lease: Lease, records: StateRecords) -> None:
        self._lease = lease
        self._records = records
        self._checkpoint = ""
        self._base: list[int] = []
        self._checkpoints_written = 0
        self._start = ""  # The checkpoint of the listing's start, if there is one.

    def load(self) -> tuple[list[int], Listing | None]:
        payload, stored = decode_payload(self._lease.payload)
        self._base = payload.base(self._records.get(CHECKPOINTS, payload.checkpoint))
        self._checkpoint, listing = payload.checkpoint, None
        if stored is not None:
            self._start = stored.start
            start = _decode_checkpoint(self._records.get(CHECKPOINTS, stored.start))
            listing = Listing(start, stored.listed_until)
        return payload.position(self._base), listing

    def save(self, position: list[int], listing: Listing | None = None) -> None:
        """Raises ``LockLost`` if another process has taken the lease."""
        outdated: list[str] = []
        if listing is not None and not self._start:
            outdated = self._write_checkpoint(listing.start)
            self._start = self._checkpoint
        elif len(self._base) != len(position):
            self._checkpoint, self._base = "", [0] * len(position)
        differences = {
            partition: index - base
            for partition, (index, base) in enumerate(zip(position, self._base, strict=True))
            if index != base
        }
        if len(differences) > DIFFERENCES_MAX:
            outdated, differences = self._write_checkpoint(position), {}
        feed = FeedPayload(len(position), self._checkpoint, differences)
        payload = msgspec.json.encode(
            feed if listing is None else ListingPayload(self._start, listing.listed_until, feed)
        )
        if payload != self._lease.payload:
            self._lease.write(payload)
        for name in outdated:
            if listing is None or name != self._start:
                self._records.delete(CHECKPOINTS, name)

    def _write_checkpoint(self, position: list[int]) -> list[str]:
        """Make a position the base of the differences, and return the earlier checkpoints."""
        # If the write of the lease succeeds, this list cannot include a successor's checkpoint.
        earlier = list(self._records.items(CHECKPOINTS))
        self._checkpoints_written += 1
        name = f"{self._lease.token}.{self._checkpoints_written}"
        self._records.set(CHECKPOINTS, name, zlib.compress(msgspec.json.encode(position)))
        self._checkpoint, self._base = name, position[:]
        return earlier
