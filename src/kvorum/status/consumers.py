"""The backlogs and dead letters of all consumers and triggers, as JSON and as text."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final, NamedTuple, cast

import msgspec
from msgspec.structs import replace

from kvorum.base.quantities import duration_text
from kvorum.client.follow.results import ConsumerDescription
from kvorum.client.inspection_results import TableDescription, describe_tables
from kvorum.client.ops.control_requests import make_list_tables
from kvorum.errors import KvorumError
from kvorum.triggers.backlog import ANY, FEED, TRIGGER, describe_readers
from kvorum.triggers.letter_counts import LetterCounts, count_dead_letters
from kvorum.triggers.state.queries import Steps

if TYPE_CHECKING:
    from kvorum.client.async_client import AsyncClient
    from kvorum.client.sync_client import Client


class Consumer(msgspec.Struct, forbid_unknown_fields=True):
    """A consumer of follow(), or a reader of a log: trigger/NAME, or feed/NAME for changes()."""

    table: str
    name: str
    # The number of keys, or for a reader of a log of changes, that await delivery. Null if unknown.
    backlog: int | None
    is_exact: bool  # If false, the backlog is a lower bound.
    # The time since the consumer last asked for changes, or null if no running node has seen it.
    idle_us: int | None
    # For a reader of a log, the age of the oldest change that it has not handled. Null if unknown.
    lag_us: int | None = None
    has_lost_changes: bool = False  # Whether changes after its position are no longer stored.
    dead_letters: int | None = None  # Null if it is not a trigger, or if the number is unknown.


class ConsumerState(NamedTuple):
    """The state that consumers store in tables, as opposed to the nodes' state for follow()."""

    readers: list[Consumer]  # The readers of logs.
    dead_letters: LetterCounts | None  # None if they cannot be counted.

    def with_followers(self, followers: list[ConsumerDescription]) -> list[Consumer]:
        """Return all consumers, each with its dead letters."""
        counts = self.dead_letters or {}
        # On an atomic table, a consumer of follow() can have the name of a trigger.
        logged = {(reader.table, reader.name) for reader in self.readers}
        consumers = [*map(consumer_document, followers), *self.readers]
        return [
            consumer
            if (consumer.table, TRIGGER + consumer.name) in logged
            else replace(
                consumer,
                dead_letters=counts.get((consumer.table, consumer.name.removeprefix(TRIGGER))),
            )
            for consumer in consumers
        ]


NO_CONSUMERS: Final = ConsumerState([], {})


def known_backlog(counted: int, is_exact: bool) -> int | None:
    """Return a count, or None if it is unfinished and zero, which would read as "up to date"."""
    return counted if counted or is_exact else None


def consumer_document(consumer: ConsumerDescription) -> Consumer:
    """Return the JSON view of a consumer."""
    idle_us = None if consumer.idle_seconds is None else round(consumer.idle_seconds * 1_000_000)
    backlog = known_backlog(consumer.backlog, consumer.is_exact)
    return Consumer(consumer.table, consumer.name, backlog, consumer.is_exact, idle_us)


def _read_state(
    tables: list[TableDescription], wall: int | None, only: str | None
) -> Steps[ConsumerState]:
    readers = [
        Consumer(
            reader.table,
            reader.name,
            known_backlog(reader.backlog, reader.is_exact),
            reader.is_exact,
            None,
            reader.lag_us,
            reader.has_lost_changes,
        )
        for reader in (yield from describe_readers(tables, wall, only))
    ]
    try:
        return ConsumerState(readers, (yield from count_dead_letters(tables)))
    except KvorumError:
        return ConsumerState(readers, None)


def consumer_state(
    client: "Client",
    tables: list[TableDescription],
    only: str | None = None,
    wall: int | None = None,
) -> ConsumerState:
    """Read the state of all consumers, or only of one table's."""
    steps = _read_state(tables, wall, only)
    try:
        requests = next(steps)
        while True:
            requests = steps.send(client.runtime.run_many(requests, True))
    except StopIteration as end:
        return cast(ConsumerState, end.value)


async def async_consumer_state(client: "AsyncClient", wall: int) -> ConsumerState:
    """Read the state of all consumers. ``wall`` is the node's time in microseconds."""
    steps = _read_state(describe_tables(await client.runtime.run(make_list_tables())), wall, None)
    try:
        requests = next(steps)
        while True:
            requests = steps.send(await client.runtime.run_many(requests, True))
    except StopIteration as end:
        return cast(ConsumerState, end.value)


class ConsumerMonitor:
    """Reads the ``ConsumerState`` between scrapes, which must not wait for peers."""

    def __init__(
        self,
        client: Callable[[], Awaitable["AsyncClient"]],
        on_error: Callable[[Exception], object],
    ) -> None:
        """``on_error`` receives an unexpected exception. The state is then unknown."""
        self._on_error = on_error
        self._client = client
        self._task: asyncio.Task[None] | None = None
        self.latest = NO_CONSUMERS

    def refresh(self, wall: int) -> None:
        """Start to read the state again, unless that is in progress."""
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._read(wall))

    async def _read(self, wall: int) -> None:
        try:
            self.latest = await async_consumer_state(await self._client(), wall)
        except Exception as error:
            if not isinstance(error, KvorumError):
                self._on_error(error)
            self.latest = ConsumerState([Consumer(ANY, TRIGGER + ANY, None, False, None)], None)

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)


def backlog_text(consumer: Consumer) -> str:
    """Return the backlog as "1,200", "at least 1,200" or "unknown"."""
    if consumer.backlog is None:
        return "unknown"
    return f"{'' if consumer.is_exact else 'at least '}{consumer.backlog:,}"


def lag_text(consumer: Consumer) -> str:
    """Return the age of the oldest unhandled change. Consumers of follow() cannot miss changes."""
    if consumer.has_lost_changes:
        return "changes lost"
    if consumer.lag_us is None:
        return "unknown" if consumer.name.startswith((TRIGGER, FEED)) else "-"
    return duration_text(consumer.lag_us)


def dead_letters_text(consumer: Consumer) -> str:
    if consumer.dead_letters is None:
        return "unknown" if consumer.name.startswith(TRIGGER) else "-"
    return f"{consumer.dead_letters:,}"


def activity_text(consumer: Consumer) -> str:
    """Return when the consumer last asked for changes, such as "5 s ago"."""
    return "unknown" if consumer.idle_us is None else f"{duration_text(consumer.idle_us)} ago"
