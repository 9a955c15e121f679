"""Finds the newest known description of a DynamoDB table while its partition has no majority.

A node remembers each description that it has read or written, and the owners of the catalog have
the descriptions in their stores. A node that has restarted, or has never used the table, thus gets
the description from any of them. The result was committed, but it may be outdated, which
``description_fences.py`` makes safe.
"""

from collections.abc import Callable

from kvorum.features.atomic.mutations import index_of, is_alive
from kvorum.features.atomic.occupancy import REMOTE_TIMEOUT_US
from kvorum.model.key_hashing import SORT_KEY_OFFSET, is_in_record_space
from kvorum.model.records.record import HEAD_BYTES, Value
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.core import Core
from kvorum.protocol.peers.queries import NoResponse
from kvorum.wire.messages.dynamodb import DescriptionQuery, DescriptionResponse

# A version and an encoded description, which is empty if the table is deleted or unknown.
Versioned = tuple[int, bytes]


class LastDescriptions:
    """The descriptions that this node has seen, by their engine keys in the catalog table."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._seen: dict[bytes, Versioned] = {}

    def remember(self, key: bytes, version: int, description: bytes | None) -> None:
        if description:
            self._seen[key] = version, description
        else:
            self._seen.pop(key, None)

    def find(self, key: bytes, on_done: Callable[[Versioned], None]) -> None:
        """Ask all reachable members. ``on_done`` may be called before this method returns."""
        core = self._core

        def on_results(results: dict[int, DescriptionResponse | NoResponse]) -> None:
            newest = self._local(key)
            for result in results.values():
                if isinstance(result, DescriptionResponse):
                    newest = max(newest, (result.version, result.description))
            self.remember(key, *newest)
            on_done(newest)

        queries = {
            member: DescriptionQuery(0, key)
            for member in core.peer_ids
            if core.peer_features.handles(member, DescriptionQuery) and core.env.reaches(member)
        }
        core.queries.ask_all(queries, DescriptionResponse, on_results, REMOTE_TIMEOUT_US)

    def on_query(self, member: int, query: DescriptionQuery) -> DescriptionResponse:
        return DescriptionResponse(query.query_id, *self._local(query.key))

    def _local(self, key: bytes) -> Versioned:
        seen = self._seen.get(key, (0, b""))
        is_valid = len(key) > SORT_KEY_OFFSET and is_in_record_space(key)
        stored = self._core.records.get(key) if is_valid else None
        if not stored:
            return seen
        record = record_of(stored)
        description = Value(record[HEAD_BYTES:]).data if is_alive(record) else b""
        return max(seen, (index_of(record), description))
