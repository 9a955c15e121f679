"""A stream that behaves as AWS documents it: shards split, close, expire and return empty pages."""

import time
from dataclasses import dataclass, field
from itertools import count
from random import Random
from typing import Any

from kvorum.dynamodb.operations.errors import Failure

HASHES = 1 << 32
SHARDS_PER_PAGE = 2
Json = dict[str, Any]


@dataclass
class _Shard:
    hashes: range
    parent: str = ""
    records: list[Json] = field(default_factory=list)
    trimmed: int = 0  # The number of records that have been discarded.
    is_closed: bool = False
    # How many complete listings still omit the shard, as they may for a new one.
    hidden_listings: int = 0


class ImitatedStream:
    """The shards of one stream. Up to ``empty_pages_max`` empty pages precede a page of records."""

    def __init__(self, arn: str, empty_pages_max: int) -> None:
        self.arn = arn
        self.status = "ENABLED"
        self.empty_pages_max = empty_pages_max
        self._names = (f"shardId-{number:020}-0000abcd" for number in count())
        self._shards = {next(self._names): _Shard(range(HASHES))}
        self._generation = 0  # Iterators of earlier generations have expired.
        self._random = Random(0)

    def add(self, hashed: int, key: Json, is_expiry: bool) -> None:
        (shard,) = [s for s in self._shards.values() if hashed in s.hashes and not s.is_closed]
        change = {
            "Keys": key,
            "SequenceNumber": f"{len(shard.records):021}",
            "ApproximateCreationDateTime": int(time.time()),
        }
        service = {"Type": "Service", "PrincipalId": "dynamodb.amazonaws.com"}
        shard.records.append(
            {"dynamodb": change} | ({"userIdentity": service} if is_expiry else {})
        )

    def split(self, children: int = 2) -> None:
        """Close all open shards, and give each this many children."""
        for name, shard in [one for one in self._shards.items() if not one[1].is_closed]:
            shard.is_closed, size = True, len(shard.hashes) // children
            for start in shard.hashes[::size]:
                child = _Shard(range(start, start + size), name, hidden_listings=2)
                self._shards[next(self._names)] = child

    def trim(self) -> None:
        """Discard all records and closed shards, as if a day had passed."""
        self._shards = {name: one for name, one in self._shards.items() if not one.is_closed}
        for shard in self._shards.values():
            shard.trimmed = len(shard.records)

    def expire_iterators(self) -> None:
        self._generation += 1

    def describe(self, request: Json) -> Json:
        names = [name for name, shard in self._shards.items() if not shard.hidden_listings]
        names = [name for name in names if name > request.get("ExclusiveStartShardId", "")]
        listed = []
        for name in names[:SHARDS_PER_PAGE]:
            shard, numbers = self._shards[name], {"StartingSequenceNumber": "0" * 21}
            if shard.is_closed:
                numbers["EndingSequenceNumber"] = f"{len(shard.records):021}"
            parent = {"ParentShardId": shard.parent} if shard.parent else {}
            listed.append({"ShardId": name, "SequenceNumberRange": numbers} | parent)
        description: Json = {"StreamStatus": self.status, "Shards": listed}
        if len(names) > SHARDS_PER_PAGE:
            description["LastEvaluatedShardId"] = listed[-1]["ShardId"]
        else:
            for shard in self._shards.values():
                shard.hidden_listings = max(0, shard.hidden_listings - 1)
        return {"StreamDescription": description}

    def iterator(self, request: Json) -> Json:
        shard = self._shard(request["ShardId"])
        position = shard.trimmed
        if request["ShardIteratorType"] != "TRIM_HORIZON":
            assert request["ShardIteratorType"] == "AFTER_SEQUENCE_NUMBER"
            position = int(request["SequenceNumber"]) + 1
        self._shard(request["ShardId"], position)
        # A new iterator may have to pass a long part of the shard that has no records.
        return {"ShardIterator": self._iterator(request["ShardId"], position, 10)}

    def records(self, request: Json) -> Json:
        assert request.keys() <= {"ShardIterator", "Limit"}
        _, name, *numbers = request["ShardIterator"].split("|")
        generation, position, empty_pages = map(int, numbers)
        if generation != self._generation:
            raise Failure("ExpiredIteratorException", "The iterator has expired")
        shard = self._shard(name, position)
        if empty_pages:
            iterator = f"{self.arn}|{name}|{generation}|{position}|{empty_pages - 1}"
            return {"Records": [], "NextShardIterator": iterator}
        records = shard.records[position : position + 1000]
        if shard.is_closed and not records:
            return {"Records": []}
        iterator = self._iterator(name, position + len(records), 1 if records else 0)
        return {"Records": records, "NextShardIterator": iterator}

    def _iterator(self, name: str, position: int, factor: int) -> str:
        empty_pages = factor * self._random.randint(0, self.empty_pages_max)
        return f"{self.arn}|{name}|{self._generation}|{position}|{empty_pages}"

    def _shard(self, name: str, position: int | None = None) -> _Shard:
        if name not in self._shards:
            raise Failure("ResourceNotFoundException", "The shard does not exist")
        if position is not None and position < self._shards[name].trimmed:
            raise Failure("TrimmedDataAccessException", "The records are gone")
        return self._shards[name]
