"""Reads the keys that have changed from all shards of a stream, in no particular order.

In AWS, an empty page does not prove that a shard has no further records, and nothing else does
while the shard is open. A shard therefore counts as read to its end after a run of empty pages.
The run must be long if the position is old or unknown. kvorum reports the end exactly.
"""

import time
from collections.abc import Callable
from concurrent.futures import Executor
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from kvorum.dynamodb.move.progress import Shard, StreamPosition
from kvorum.dynamodb.move.remote.errors import NOT_FOUND, RequestFailed
from kvorum.dynamodb.move.threads import run_all
from kvorum.dynamodb.operations.schema.attribute_values import Item

if TYPE_CHECKING:
    from kvorum.dynamodb.move.remote.endpoint import Endpoint

LIST_SECONDS: Final = 10.0
POLL_SECONDS: Final = 0.25
# AWS keeps records for 24 hours. The margin allows for approximate times.
RETENTION_SECONDS: Final = 23 * 3600
# AWS accepts requests from clocks that are wrong by up to this much.
CLOCK_SKEW_SECONDS: Final = 15 * 60
# A position is recent if it is at most this old. Record times can be rounded down to the minute.
RECENT_SECONDS: Final = 120.0
# The runs of empty pages that end a shard. The first three are for a recent position: normally, at
# a cutover, and with an iterator that has not been at the end yet.
EMPTY_PAGES_RECENT: Final = 5
EMPTY_PAGES_CUTOVER: Final = 25
EMPTY_PAGES_NEW: Final = 50
EMPTY_PAGES_OLD: Final = 200
PAGES_PER_TURN: Final = 25
FULL_PAGE_RECORDS: Final = 100  # After a page of this size, the next one is probably waiting.
# Receives the keys of one page, each with whether time to live has caused the change.
Handler = Callable[[list[tuple[Item, bool]]], None]


class StreamGap(Exception):
    """Records that were not read may be gone."""


@dataclass
class _Polling:
    """Judges by the latest pages of a shard whether it has been read to its end."""

    quiet_pages: int = 0
    quiet_pages_min: int = EMPTY_PAGES_NEW
    is_at_end: bool = False
    is_behind: bool = True  # Whether the next page should be read without a pause.
    next_at: float = 0.0

    def count(self, page: dict[str, Any], is_recent: bool) -> None:
        records = page.get("Records", [])
        has_backlog = bool(records) and (len(records) >= FULL_PAGE_RECORDS or not is_recent)
        # Time to live never stops deleting, so a few of its records count as an empty page.
        is_quiet = not has_backlog and all(map(_is_expiry, records))
        if not is_quiet:
            self.quiet_pages = 0
        elif records or "IsAtEnd" not in page:
            self.quiet_pages += 1
        needed = self.quiet_pages_min if is_recent else EMPTY_PAGES_OLD
        self.is_at_end = page.get("IsAtEnd", False) or self.quiet_pages >= needed
        self.is_behind = has_backlog or (
            is_quiet and not self.is_at_end and needed > EMPTY_PAGES_RECENT
        )
        if self.is_at_end or not is_quiet:
            self.quiet_pages_min = EMPTY_PAGES_RECENT

    def start_again(self, quiet_pages_min: int) -> None:
        self.quiet_pages, self.is_at_end, self.next_at = 0, False, 0.0
        self.quiet_pages_min = max(self.quiet_pages_min, quiet_pages_min)


def list_shards(endpoint: "Endpoint", arn: str) -> tuple[str, list[dict[str, Any]]]:
    """Return the status of a stream, and all of its shards."""
    request, shards = {"StreamArn": arn}, []
    while True:
        description = endpoint.call("DescribeStream", request)["StreamDescription"]
        shards += description.get("Shards", ())
        if not description.get("LastEvaluatedShardId"):
            return description["StreamStatus"], shards
        request["ExclusiveStartShardId"] = description["LastEvaluatedShardId"]


def current_position(endpoint: "Endpoint", arn: str) -> StreamPosition:
    """Return a position that precedes all future changes."""
    now = time.time()
    status, listed = list_shards(endpoint, arn)
    while status == "ENABLING" or (status == "ENABLED" and not listed):
        endpoint.pause(1)
        status, listed = list_shards(endpoint, arn)
    shards: dict[str, Shard] = {}
    for shard in listed:
        name = shard["ShardId"]
        if endpoint.is_kvorum:
            request = {"StreamArn": arn, "ShardId": name, "ShardIteratorType": "LATEST"}
            iterator = endpoint.call("GetShardIterator", request)["ShardIterator"]
            shards[name] = Shard(iterator=iterator)
        else:
            # An open shard is read from its start, because a saved iterator of AWS expires.
            shards[name] = Shard(is_finished="EndingSequenceNumber" in shard["SequenceNumberRange"])
    return StreamPosition(arn, now, now, shards)


class StreamReader:
    """Advances a ``StreamPosition``. Its methods raise ``StreamGap``."""

    def __init__(
        self, endpoint: "Endpoint", position: StreamPosition, handle: Handler, threads: Executor
    ) -> None:
        self._endpoint = endpoint
        self._position = position
        self._handle = handle
        self._threads = threads
        self._polling: dict[str, _Polling] = {}
        self._list_at = 0.0
        # Whether the list of shards is known to be complete. A closed shard always has a child,
        # but AWS may list that child later.
        self._has_all_shards = False

    @property
    def lag_seconds(self) -> float:
        """The age of the oldest change that may not have been handled."""
        position = self._position
        times = [one.read_until for one in [*position.shards.values()] if not one.is_finished]
        oldest = min(times, default=position.listed_at)
        return max(0.0, time.time() - max(oldest, position.began_at))

    @property
    def is_at_end(self) -> bool:
        """Whether the latest pages of all shards have shown that no record is left."""
        return self._has_all_shards and all(one.is_at_end for one in self._open().values())

    @property
    def is_keeping_up(self) -> bool:
        """Whether no shard has a backlog. Unlike the lag, this does not need exact times."""
        polling = [*self._polling.values()]
        return bool(polling) and not any(one.is_behind for one in polling)

    def confirm_end(self) -> None:
        """Let ``is_at_end`` rely only on later responses, and on more of them."""
        for polling in self._open().values():
            polling.start_again(EMPTY_PAGES_CUTOVER)
        self._list_at, self._has_all_shards = 0.0, False

    def poll(self) -> None:
        """Read a page of each shard that is due, or wait briefly if none is."""
        self._endpoint.pause(0)
        # kvorum reports every gap itself.
        if self.lag_seconds > RETENTION_SECONDS and not self._endpoint.is_kvorum:
            raise StreamGap("its records are kept for only 24 hours")
        try:
            if time.monotonic() >= self._list_at:
                self._list()
            now = time.monotonic()
            if due := [name for name, one in self._open().items() if one.next_at <= now]:
                run_all(self._threads, self._read, due)
            else:
                self._endpoint.pause(POLL_SECONDS / 5)
        except RequestFailed as error:
            if error.name == "TrimmedDataAccessException":
                raise StreamGap("unread records have been discarded") from None
            raise

    def _open(self) -> dict[str, _Polling]:
        shards = self._position.shards
        self._polling = {
            name: self._polling.get(name) or _Polling()
            for name in shards
            if not shards[name].is_finished
        }
        return self._polling

    def _list(self) -> None:
        position, now = self._position, time.time()
        try:
            status, listed = list_shards(self._endpoint, position.arn)
        except RequestFailed as error:
            if error.name == NOT_FOUND:
                raise StreamGap("it no longer exists") from None
            raise
        if status != "ENABLED":
            raise StreamGap("it was disabled")
        # A new shard has begun after the previous listing. A listing may omit a shard by mistake,
        # so a finished shard is forgotten only when its records have expired.
        shards = {shard["ShardId"]: Shard(read_until=position.listed_at) for shard in listed}
        for name, shard in position.shards.items():
            if (
                name in shards
                or not shard.is_finished
                or now - shard.read_until < RETENTION_SECONDS
            ):
                shards[name] = shard
        position.shards, position.listed_at = shards, now
        parents = {shard.get("ParentShardId") for shard in listed}
        self._has_all_shards = not any(
            shard.is_finished and name not in parents and now - shard.read_until < RECENT_SECONDS
            for name, shard in shards.items()
        )
        self._list_at = time.monotonic() + (LIST_SECONDS if self._has_all_shards else POLL_SECONDS)

    def _read(self, name: str) -> None:
        """Read a shard until it has returned records, is at its end, or has had its turn."""
        polling = self._polling[name]
        for _ in range(PAGES_PER_TURN):
            if self._read_page(name, polling) or not polling.is_behind:
                break
            self._endpoint.pause(0)
        polling.next_at = 0 if polling.is_behind else time.monotonic() + POLL_SECONDS

    def _read_page(self, name: str, polling: _Polling) -> bool:
        """Handle the next page, and return whether it had records or was the last one."""
        shard, requested_at = self._position.shards[name], time.time()
        page = self._page(name, shard, polling)
        records, iterator = page.get("Records", []), page.get("NextShardIterator") or ""
        if records:
            self._handle(self._changes_in(records))
            last = records[-1]["dynamodb"]
            shard = replace(shard, after=last["SequenceNumber"], read_until=_time_of(last))
        polling.count(page, is_recent=requested_at - shard.read_until < RECENT_SECONDS)
        if (polling.is_at_end and not records) or not iterator:
            shard = replace(shard, read_until=requested_at)
        self._position.shards[name] = replace(shard, iterator=iterator, is_finished=not iterator)
        if not iterator:
            self._list_at, self._has_all_shards = 0.0, False
        return bool(records) or not iterator

    def _changes_in(self, records: list[dict[str, Any]]) -> list[tuple[Item, bool]]:
        oldest = self._position.began_at - CLOCK_SKEW_SECONDS
        return [
            (record["dynamodb"]["Keys"], _is_expiry(record))
            for record in records
            if _time_of(record["dynamodb"]) >= oldest
        ]

    def _page(self, name: str, shard: Shard, polling: _Polling) -> Any:
        call, is_kvorum = self._endpoint.call, self._endpoint.is_kvorum
        extensions = {"IgnoreExpiry": True, "ReportEnd": True} if is_kvorum else {}
        start = {"ShardIteratorType": "TRIM_HORIZON"}
        if shard.after:
            start = {"ShardIteratorType": "AFTER_SEQUENCE_NUMBER", "SequenceNumber": shard.after}
        iterator = shard.iterator
        while True:
            try:
                if not iterator:
                    polling.start_again(EMPTY_PAGES_NEW)
                    request = {"StreamArn": self._position.arn, "ShardId": name} | start
                    if not (iterator := call("GetShardIterator", request).get("ShardIterator")):
                        return {}  # The shard is closed, and has no further record.
                return call("GetRecords", {"ShardIterator": iterator} | extensions)
            except RequestFailed as error:
                if error.name == NOT_FOUND:
                    raise StreamGap("a shard with unread records no longer exists") from None
                if error.name != "ExpiredIteratorException":
                    raise
                if is_kvorum:
                    raise StreamGap("the cluster was restored from a backup") from None
                iterator = ""


def _time_of(change: dict[str, Any]) -> float:
    created = change.get("ApproximateCreationDateTime")
    return float(created) if isinstance(created, int | float) else time.time()


def _is_expiry(record: dict[str, Any]) -> bool:
    return bool(record.get("userIdentity"))  # Only time to live has an identity.
