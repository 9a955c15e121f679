"""Decides for each changed key whether to revert it, and runs the reads and writes in batches."""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator
from enum import Enum
from time import time_ns
from typing import Any, Final, NamedTuple

from kvorum.backup.restoring.purpose import announce
from kvorum.backup.undo.contents import Contents
from kvorum.base.retry import Retry
from kvorum.client.ops.requests import Request
from kvorum.client.sync_client import Client
from kvorum.errors import (
    TRANSIENT_ERRORS,
    BadRequest,
    CommandFailed,
    Conflict,
    KvorumError,
    TooLarge,
)
from kvorum.model.quorum import Resolution
from kvorum.wire.messages.backup import UNDO

BATCH_KEYS: Final = 256
BATCH_BYTES: Final = 4 << 20
REQUESTS_IN_FLIGHT: Final = 64


class KeyChange(NamedTuple):
    """A key with its records at the start and at the end of the period."""

    table_id: bytes
    # Both keys are in the form that users type, which for DynamoDB is not the stored form.
    key: bytes
    sort_key: bytes
    before: bytes | None
    after: bytes | None
    engine_key: bytes = b""
    has_later_write: bool = False  # Whether the log has a write to the key after the period.


class Outcome(Enum):
    """What happened to a key or, in a dry run, what would happen. The values appear in JSON."""

    RESTORED = "restored"
    DELETED = "deleted"  # The key had no value before the period, or that value has expired.
    OVERWRITTEN = "overwritten"  # The key was reverted although it had changed again.
    ALREADY_REVERTED = "already_reverted"
    CONFLICT = "conflict"  # The key was skipped, because it has changed again.
    FAILED = "failed"


WRITING_OUTCOMES: Final = (Outcome.RESTORED, Outcome.DELETED, Outcome.OVERWRITTEN)


class KeyResult(NamedTuple):
    """The outcome for one key, and the contents that have led to it."""

    change: KeyChange
    outcome: Outcome
    before: Contents
    after: Contents
    current: Contents  # The live contents, before the undo wrote anything.
    error: KvorumError | None = None


class TableUndo(ABC):
    """Builds the requests that revert the keys of one table.

    In all methods, ``read`` is the response to the request of ``read_request``, and ``wall`` is a
    time just before that request, in microseconds since 1970.
    """

    def __init__(self, name: str, table_id: bytes, resolution: Resolution) -> None:
        self.name = name
        self.table_id = table_id
        self.resolution = resolution

    def with_typed_keys(self, change: KeyChange) -> KeyChange:
        """Hook: convert the stored keys of a change to the form that users type."""
        return change

    def canonical_key(self, position: int, typed: bytes) -> bytes:
        """Hook: return the one spelling of a partition key (0) or sort key (1)."""
        return typed

    def stored_key(self, canonical: bytes) -> bytes:
        """Hook: return a partition key as the table's records have it."""
        return canonical

    @abstractmethod
    def contents(self, change: KeyChange, wall: int) -> tuple[Contents, Contents]:
        """Return the contents before and after the period, without values that have expired."""

    @abstractmethod
    def read_request(self, change: KeyChange) -> Request[Any]:
        """Return the request that reads the live key."""

    @abstractmethod
    def current(self, read: Any, wall: int) -> Contents:
        """Return the live contents. Raises ``KvorumError`` if the response is not usable."""

    def are_equal(self, contents: Contents, other: Contents) -> bool:
        """Hook: return whether applications take two contents for the same."""
        return contents == other

    @abstractmethod
    def was_written_again(self, change: KeyChange, read: Any, wall: int) -> bool:
        """Return whether a key that still has its damaged contents was written after the period."""

    @abstractmethod
    def needs_log(self, after: Contents) -> bool:
        """Return whether a read of a key with these contents can hide that it was written again."""

    @abstractmethod
    def is_later_write(self, logged: bytes, after: bytes | None) -> bool:
        """Return whether a logged record comes from a client's write that ``after`` lacks."""

    def obstacle(self, change: KeyChange, wall: int) -> KvorumError | None:
        """Hook: return why the earlier contents would not stay if they were written."""
        return None

    @abstractmethod
    def write_request(self, change: KeyChange, read: Any, wall: int) -> Request[Any]:
        """Return the one write that replaces the contents that were read by the earlier ones."""

    def check_written(self, response: Any) -> None:
        """Hook: raise the ``KvorumError`` that the response to a write contains, if any."""
        return


class Reverter:
    """Reverts changed keys, with memory for one batch of them."""

    def __init__(self, client: Client, tables: Iterable[TableUndo], overwrite: bool) -> None:
        self._client = client
        self._tables = {table.table_id: table for table in tables}
        self._overwrite = overwrite
        node_wall = announce(client, UNDO, {})
        local_wall = time_ns() // 1000
        # Use the earlier of two clocks. A clock that is ahead would make values look expired, and
        # give writes timestamps that later writes cannot exceed.
        self._wall_offset = min(node_wall or local_wall, local_wall) - client.runtime.now()

    @property
    def wall(self) -> int:
        """The current time, in microseconds since 1970."""
        return self._wall_offset + self._client.runtime.now()

    def run(self, changes: Iterable[KeyChange], dry_run: bool) -> Iterator[KeyResult]:
        """Yield one result for each change. Raises ``KvorumError`` if the undo cannot continue."""
        if not dry_run:
            announce(self._client, UNDO, {each.name: each.name for each in self._tables.values()})
        for batch in _batches(changes):
            yield from self._run_batch(batch, dry_run)

    def _run_batch(self, remaining: list[KeyChange], dry_run: bool) -> Iterator[KeyResult]:
        """Process keys until each has a result. Every retry starts with a new read."""
        retry = Retry(self._client.runtime)
        while remaining:
            attempts = self._attempt(remaining, dry_run)
            yield from (result for result in attempts.values() if isinstance(result, KeyResult))
            errors = {
                change: error
                for change, error in attempts.items()
                if isinstance(error, KvorumError)
            }
            for error in errors.values():
                if not isinstance(error, (*TRANSIENT_ERRORS, Conflict)):
                    raise error
            remaining = list(errors)
            if remaining and not retry.pause(*errors.values(), remaining=len(remaining)):
                raise CommandFailed(
                    f"the undo has made no progress for {retry.seconds:g} s: "
                    f"{errors[remaining[0]]}. `kvorum status` shows the nodes that need attention"
                )

    def _attempt(
        self, changes: list[KeyChange], dry_run: bool
    ) -> dict[KeyChange, KeyResult | KvorumError]:
        """Read each key once, and write those that need it."""
        wall = self.wall
        attempts: dict[KeyChange, KeyResult | KvorumError] = {}
        writes: list[tuple[KeyResult, Request[Any] | KvorumError]] = []
        reads = self._send(self._tables[change.table_id].read_request(change) for change in changes)
        for change, read in zip(changes, reads, strict=True):
            try:
                result = attempts[change] = self._decide(change, _raising(read), wall)
            except KvorumError as error:
                attempts[change] = error
                continue
            if result.outcome in WRITING_OUTCOMES and not dry_run:
                writes.append((result, self._write_request(change, read, wall)))
        responses = self._send(request for _, request in writes)
        for (result, _), response in zip(writes, responses, strict=True):
            try:
                self._tables[result.change.table_id].check_written(_raising(response))
            except (BadRequest, TooLarge) as error:
                attempts[result.change] = result._replace(outcome=Outcome.FAILED, error=error)
            except KvorumError as error:
                attempts[result.change] = error
        return attempts

    def _decide(self, change: KeyChange, read: Any, wall: int) -> KeyResult:
        table = self._tables[change.table_id]
        before, after = table.contents(change, wall)
        current = table.current(read, wall)
        if table.are_equal(current, before):
            outcome = Outcome.ALREADY_REVERTED
        elif not table.are_equal(current, after) or table.was_written_again(change, read, wall):
            outcome = Outcome.OVERWRITTEN if self._overwrite else Outcome.CONFLICT
        else:
            outcome = Outcome.RESTORED if before else Outcome.DELETED
        if outcome is not Outcome.CONFLICT and (error := table.obstacle(change, wall)):
            return KeyResult(change, Outcome.FAILED, before, after, current, error)
        return KeyResult(change, outcome, before, after, current)

    def _write_request(self, change: KeyChange, read: Any, wall: int) -> Request[Any] | KvorumError:
        try:
            return self._tables[change.table_id].write_request(change, read, wall)
        except KvorumError as error:
            return error

    def _send(self, requests: Iterable[Request[Any] | KvorumError]) -> list[Any]:
        return self._client.runtime.run_many(requests, True, REQUESTS_IN_FLIGHT)


def _raising(response: Any) -> Any:
    if isinstance(response, KvorumError):
        raise response
    return response


def _batches(changes: Iterable[KeyChange]) -> Iterator[list[KeyChange]]:
    batch: list[KeyChange] = []
    size = 0
    for change in changes:
        batch.append(change)
        size += len(change.before or b"") + len(change.after or b"")
        if len(batch) == BATCH_KEYS or size >= BATCH_BYTES:
            yield batch
            batch, size = [], 0
    yield batch
