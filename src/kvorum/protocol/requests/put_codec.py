"""Converts the coordinator of a finished put to bytes and back, for ``put_archive.py``.

The original coordinator still handles any late responses of replicas. The decoded one does not know
of those responses, so a retry sends the record to those replicas again.

The bytes never leave the process. ``marshal`` is used because it keeps the exact types of values.
"""

import marshal
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from kvorum.base.overrides import override
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.replicas.version_writer import CreatedVersion
from kvorum.protocol.requests.deduplication import PUT_FORWARDED
from kvorum.protocol.requests.put import PutCoordinator
from kvorum.protocol.requests.put_archive import PutCodec
from kvorum.protocol.requests.put_replication import PutFallbacks

if TYPE_CHECKING:
    from kvorum.protocol.requests.admission import Requests

# The attributes of a coordinator that are stored by value.
FIELDS: Final = (
    "acked", "answered", "disk_needed", "failed", "generation", "is_admitted", "key", "late",
    "level", "lost", "on_disk_mask", "partition", "read_flag", "request", "requested_w",
    "sloppy", "started_at", "w", "wants_disk",
)  # fmt: skip
_fields_of: Final = attrgetter(*FIELDS)


class _NoClient(ClientChannel):
    """The client of a decoded put, until a retry supplies one."""

    @override
    def send(self, frame: bytes) -> None:
        raise AssertionError("a finished put has responded again")


class CoordinatorCodec(PutCodec):
    """Encodes the puts of one node. Objects that many puts share are replaced by numbers."""

    def __init__(self, requests: "Requests") -> None:
        self._requests = requests
        self._numbers: dict[object, int] = {}
        self._shared: dict[int, Any] = {}
        # For each shared object, the time of the newest put that refers to the object.
        self._used_at: dict[int, int] = {}
        self._last_number = 0

    @override
    def encode(self, put: object, added_at: int) -> bytes | None:
        if put is PUT_FORWARDED:
            return b""
        assert isinstance(put, PutCoordinator)
        if not put.answered or self._awaits_local_disk(put):
            return None
        shared = [self._number_of(one, added_at) for one in (put.replicas, put.table, put.counts)]
        fallbacks = None if put.put_fallbacks is None else put.put_fallbacks.state()
        return marshal.dumps((_fields_of(put), shared, put.version.state(), fallbacks))

    def _awaits_local_disk(self, put: PutCoordinator) -> bool:
        """Return whether a failure of this node's disk could still withdraw the local ack."""
        is_decided = (put.on_disk_mask | put.failed) & put.replicas.my_bit == put.replicas.my_bit
        return put.wants_disk and not is_decided and not self._requests.store.volatile

    def _number_of(self, shared: object, added_at: int) -> int:
        number = self._numbers.get(shared)
        if number is None:
            number = self._numbers[shared] = self._last_number = self._last_number + 1
            self._shared[number] = shared
        self._used_at[number] = max(self._used_at.get(number, added_at), added_at)
        return number

    @override
    def decode(self, encoded: bytes) -> object:
        if not encoded:
            return PUT_FORWARDED
        fields, shared, version, fallbacks = marshal.loads(encoded)
        put = PutCoordinator(self._requests, _NoClient())
        for name, value in zip(FIELDS, fields, strict=True):
            setattr(put, name, value)
        put.replicas, put.table, put.counts = (self._shared[number] for number in shared)
        put.version = CreatedVersion(b"", 0, b"")
        put.version.restore(version)
        if fallbacks is not None:
            put.put_fallbacks = PutFallbacks(put.replicas)
            put.put_fallbacks.restore(fallbacks)
        if put.wants_disk:
            # Outstanding sync acks go to the original coordinator, so a retry must ask again.
            for owner in put.replicas.remote_replicas:
                put.lost |= owner.bit & put.acked & ~put.on_disk_mask
        return put

    @override
    def expire(self, limit: int) -> None:
        for number in [number for number, time in self._used_at.items() if time <= limit]:
            del self._used_at[number], self._numbers[self._shared.pop(number)]
