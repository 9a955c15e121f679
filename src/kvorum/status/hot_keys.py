"""Merges the nodes' request counts into the report of ``kvorum top`` and ``/api/top``."""

from collections import Counter
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from kvorum.api.openapi_schemas import Bytes, bytes_document
from kvorum.base.terminal_text import distinct_label
from kvorum.base.text_encoding import cut_text
from kvorum.client.ops.control_requests import make_top_request, make_topology_request
from kvorum.errors import KvorumError, NoNodeReachable, NotAllowed
from kvorum.model.cluster.topology import Topology
from kvorum.wire.messages.hot_keys import KEY_PREFIX_BYTES, KeyCount, TopAnswer

LIVE_SECONDS: Final = 2  # The duration of each measurement of a live display.
KEYS_DEFAULT: Final = 10
KEYS_MAX: Final = 100
# Each node returns this many times the keys that are shown, because nodes rank keys differently.
CANDIDATES_FACTOR: Final = 10


class BusyTable(msgspec.Struct, forbid_unknown_fields=True):
    """The exact numbers of requests for a table, or for an index of a DynamoDB table."""

    table: str
    reads: int
    writes: int


class BusyKey(msgspec.Struct, forbid_unknown_fields=True):
    """The requests for a partition key. It had at most ``error`` more, and never fewer."""

    table: str
    key: Bytes
    is_truncated: bool  # Whether ``key`` is only the beginning of a long key.
    label: str  # The key as printable text.
    reads: int
    writes: int
    error: int


class Top(msgspec.Struct, forbid_unknown_fields=True):
    """The busiest tables and keys. All counts and bounds cover only the nodes in ``reported``."""

    seconds: float
    requests: int
    tables: list[BusyTable]
    keys: list[BusyKey]
    unlisted_max: int  # No key that is missing from ``keys`` had more requests than this.
    reported: list[str]
    missing: dict[str, str]  # The nodes that did not report, each with the reason.


class Measurement:
    """One measurement on all nodes. A blocking or asyncio client runs all ``requests`` at once."""

    def __init__(self, topology: Topology, seconds: float, limit: int) -> None:
        self._names = [member.name for member in topology.members]
        self._seconds = seconds
        self._limit = limit
        self.requests: list[Any] = [
            make_top_request(member.id, seconds, max(limit, KEYS_DEFAULT) * CANDIDATES_FACTOR)
            for member in topology.members
        ]
        self.requests.append(make_topology_request())  # Finds the members that have joined.

    def report(self, topology: Topology) -> Top:
        """Merge the results of the finished requests. ``topology`` is the client's latest.

        Raises ``NotAllowed`` if no node has reported, and the user lacks the right.
        """
        answers: dict[str, TopAnswer] = {}
        missing = {
            member.name: "it has only just joined the cluster"
            for member in topology.members
            if member.name not in self._names
        }
        for name, request in zip(self._names, self.requests, strict=False):
            try:
                answers[name] = request.outcome()
            except NoNodeReachable:
                missing[name] = "it is unreachable or not responding"
            except KvorumError as error:
                missing[name] = str(error)
        for request in self.requests:
            if isinstance(request.error, NotAllowed) and not answers:
                raise request.error
        return top_document(answers, missing, self._seconds, self._limit)


def top_document(
    answers: Mapping[str, TopAnswer], missing: dict[str, str], seconds: float, limit: int
) -> Top:
    """Add up the counts of the nodes, and keep the ``limit`` busiest keys."""
    reads: Counter[str] = Counter()
    writes: Counter[str] = Counter()
    keys: dict[tuple[str, bytes], KeyCount] = {}
    unlisted_max = sum(answer.unlisted_max for answer in answers.values())
    for answer in answers.values():
        for table, table_reads, table_writes in answer.tables:
            reads[table] += table_reads
            writes[table] += table_writes
        for count in answer.keys:
            # A key starts with the error that it would have if no node listed it. Each node that
            # lists the key replaces its part of that error.
            name = count.table, count.key
            total = keys.setdefault(name, KeyCount(*name, 0, 0, unlisted_max))
            total.reads += count.reads
            total.writes += count.writes
            total.error += count.error - answer.unlisted_max
    ranked = sorted(keys.values(), key=lambda key: (-key.reads - key.writes, key.table, key.key))
    requests = reads + writes
    return Top(
        seconds,
        requests.total(),
        [BusyTable(table, reads[table], writes[table]) for table, _ in requests.most_common()],
        [_busy_key(count) for count in ranked[:limit]],
        max([unlisted_max, *(key.reads + key.writes + key.error for key in ranked[limit:])]),
        list(answers),
        missing,
    )


def _busy_key(count: KeyCount) -> BusyKey:
    is_truncated = len(count.key) > KEY_PREFIX_BYTES
    # The last byte of the prefix shows whether the cut would split a character.
    key = cut_text(count.key, KEY_PREFIX_BYTES - 1) if is_truncated else count.key
    label = distinct_label(key) + ("..." if is_truncated else "")
    return BusyKey(
        count.table,
        bytes_document(key),
        is_truncated,
        label,
        count.reads,
        count.writes,
        count.error,
    )
