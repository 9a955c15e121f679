"""Throttles requests that exceed the rate limit of their user or table.

Each node applies the limits separately, to the requests of its own clients. A forwarded request was
already counted by the node that forwarded it, and internal traffic between nodes is never counted.

User limits are checked from ``protocol/connections/authorization.py``, which knows the caller.
Table limits apply to all clients, with or without security.

A bucket holds one second's worth of its limit. So that larger calls remain possible, a call is
admitted once, and its further parts and its response may put the bucket into debt.
"""

from collections.abc import Callable
from typing import Any

from kvorum.base.overrides import override
from kvorum.errors import THROTTLED, Throttled
from kvorum.model.key_hashing import TABLE_ID_BYTES
from kvorum.model.rate_limits import BYTES, REQUESTS, UNIT_BYTES, USER_LIMITS, WORK, limit_text
from kvorum.model.token_bucket import TokenBucket
from kvorum.protocol.environment import ClientChannel, begin_request
from kvorum.protocol.outcomes import count_refusal
from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.tables.table_service import Tables
from kvorum.wire.client_frames import (
    GET_HEAD_BYTES,
    PUT_HEAD_BYTES,
    REQUEST_NUMBER_OFFSET,
    TABLE_IN_GET,
    TABLE_IN_PUT,
    PutRequest,
    get_head,
    refused_frame,
    unpack_request_number,
)
from kvorum.wire.codec import decode_control
from kvorum.wire.framing import CONTROL, GET, PUT

# A function that decides whether to admit a request, like ``RateLimiter.admit``.
Gate = Callable[[ClientChannel, bytes], ClientChannel | None]


def table_in(payload: bytes) -> bytes:
    """Return the table id in a get or put frame, or ``b""`` for other or truncated frames."""
    if payload[0] == GET and len(payload) >= GET_HEAD_BYTES:
        return payload[TABLE_IN_GET : TABLE_IN_GET + TABLE_ID_BYTES]
    if payload[0] == PUT and len(payload) >= PUT_HEAD_BYTES:
        return payload[TABLE_IN_PUT : TABLE_IN_PUT + TABLE_ID_BYTES]
    return b""


def keys_in(payload: bytes) -> tuple[bytes, bytes]:
    """Return the partition key and the sort key of a get or put. Raises ``FrameInvalid``."""
    if payload[0] == PUT:
        put = PutRequest(payload)
        return put.partition_key, payload[put.key_end : put.sort_end]
    key_end = GET_HEAD_BYTES + get_head(payload)[4]
    return payload[GET_HEAD_BYTES:key_end], payload[key_end:]


class MeteredChannel(ClientChannel):
    """Counts a response's bytes against a table's rate limit, then sends it to the client."""

    __slots__ = ("_client", "_limits", "_subject")

    def __init__(self, limits: "RateLimiter", client: ClientChannel, subject: str) -> None:
        super().__init__()
        # Copy the client's number of requests in flight to this wrapper, so that the limit on
        # concurrent requests still applies.
        self.in_flight = client.in_flight
        self.caller, self.tenant = client.caller, client.tenant
        begin_request(client)
        self._client = client
        self._limits = limits
        self._subject = subject

    @override
    def send(self, frame: bytes) -> None:
        self._limits.count_bytes(self._subject, len(frame))
        self._client.answer(frame)

    @override
    def expect(self, size: int) -> None:
        self._client.expect(size)


class RateLimiter:
    """The token buckets for the rate limits of users and tables on one node."""

    def __init__(self, shared: SharedState, tables: Tables) -> None:
        self._shared = shared
        self._tables = tables
        # The token buckets, keyed by subject (a user or a table) and kind of limit.
        self._buckets: dict[tuple[str, str], TokenBucket] = {}
        self._gate: Gate | None = None
        self._ever_limited = tables.users.ever_limited
        # The tables that have a rate limit. If there are none, callers can skip ``admit``.
        self.limited_tables = tables.users.limited_tables

    def count(
        self, subject: str, name: str, kinds: tuple[str, ...] = USER_LIMITS
    ) -> Throttled | None:
        """Count a request against the limits of ``subject``, which error messages call ``name``.

        Returns the error if one of the given ``kinds`` of limit throttles the request.
        """
        if subject not in self._ever_limited:
            return None
        for kind in kinds:
            if wait := self.wait_us(subject, kind):
                self._shared.env.counters.throttled += 1
                wait_ms, limit = wait // 1000 + 1, self._tables.users.limit(subject, kind)
                text = f"{name} is over its limit of {limit_text(kind, limit)} at this node; "
                return Throttled(f"{text}retry in {wait_ms} ms", wait_ms)
        if REQUESTS in kinds:
            self._charge(subject, REQUESTS, 1)
        self._charge(subject, WORK, 1)
        return None

    def wait_us(self, subject: str, kind: str) -> int:
        """Return the time until one kind of limit admits another request."""
        limit = self._tables.users.limit(subject, kind)
        # The size of the response is not known yet, so any budget of bytes or work is enough.
        wanted = 1 if kind == REQUESTS else 0
        now = self._shared.env.now
        return limit and self._bucket(subject, kind, limit).wait_us(now, limit, limit, wanted)

    def count_bytes(self, subject: str, size: int) -> None:
        """Count bytes sent or received against the limits of ``subject``."""
        if subject in self._ever_limited:
            self._charge(subject, BYTES, size)
            self.count_work(subject, 0, size)

    def count_work(self, user: str, records: int, size: int = 0) -> None:
        """Count records and bytes against a user's limit on work."""
        self._charge(user, WORK, records * UNIT_BYTES + size, UNIT_BYTES)

    def _charge(self, subject: str, kind: str, tokens: int, divisor: int = 1) -> None:
        if limit := self._tables.users.limit(subject, kind):
            self._bucket(subject, kind, limit).take(tokens, divisor)

    def try_admit(
        self,
        client: ClientChannel,
        request: int,
        size: int,
        subject: str,
        name: str,
        kinds: tuple[str, ...] = USER_LIMITS,
    ) -> bool:
        """Count a request of ``size`` bytes against the rate limits.

        If the request is throttled, send a refusal and return False.
        """
        throttled = self.count(subject, name, kinds)
        if throttled is not None:
            client.send(refused_frame(request, THROTTLED, str(throttled), throttled.wait_ms))
            return False
        self.count_bytes(subject, size)
        return True

    def _bucket(self, subject: str, kind: str, limit: int) -> TokenBucket:
        bucket = self._buckets.get((subject, kind))
        if bucket is None:
            bucket = self._buckets[subject, kind] = TokenBucket()
            bucket.available(self._shared.env.now, limit, limit)  # Start earning tokens now.
        return bucket

    def is_counted(self, message: Any) -> bool:
        """Return whether a control request counts against the limits, as gets and puts do."""
        handler = self._shared.request_handlers.get(type(message))
        return handler is not None and handler.is_counted

    def applies_to(self, table_id: bytes) -> bool:
        """Return whether each of a table's requests has to pass through ``admit``."""
        return self._gate is not None or table_id in self.limited_tables

    def set_gate(self, gate: Gate) -> None:
        """Let the function ``gate`` admit or refuse all client requests, in place of the limits."""
        self._gate = gate
        self.limited_tables[b""] = ""

    def remove_gate(self) -> None:
        """Undo ``set_gate``, so that the rate limits apply again."""
        self._gate = None
        del self.limited_tables[b""]

    def admit(self, client: ClientChannel, payload: bytes) -> ClientChannel | None:
        """Count a client's request against the limits of its table.

        Returns the channel for the response, or None if the request was throttled and has been
        refused.
        """
        if self._gate is not None:
            return self._gate(client, payload)
        if client.forwards or not client.is_rate_limited:
            return client
        if table_id := table_in(payload):
            number = unpack_request_number(payload, REQUEST_NUMBER_OFFSET)[0]
        else:
            message: Any = decode_control(payload) if payload[0] == CONTROL else None
            if not self.is_counted(message):
                return client
            table_id, number = message.table_id, message.request
        subject = self.limited_tables.get(table_id)
        table = self._shared.registry.live(table_id)
        if subject is None or table is None:
            return client
        if client.continues_call(payload):
            self._charge(subject, REQUESTS, 1)
            self.count_bytes(subject, len(payload))
        elif self.try_admit(client, number, len(payload), subject, f"table {table.name}"):
            client.on_admitted(payload)
        else:
            count_refusal(self._shared, client, payload, THROTTLED)
            return None
        has_limit = self._tables.users.limit(subject, BYTES)
        return MeteredChannel(self, client, subject) if has_limit else client
