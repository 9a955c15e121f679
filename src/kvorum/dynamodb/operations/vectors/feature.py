"""Connects vector search to a node, whether or not its DynamoDB port is open.

The only state is a cache of the store (``cache.py``). It is discarded when its table is dropped,
its partition moves away, or its records may have been misread. Restores and failovers write records
like any client, and no decision depends on the wall clock.
"""

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING

from kvorum.base.overrides import override
from kvorum.dynamodb.operations.runtime import ApiRuntime
from kvorum.model.tables import TableSettings
from kvorum.model.wrong_leaf import WrongLeaf
from kvorum.protocol.feature import Feature, MessageHandler
from kvorum.wire.messages import Message
from kvorum.wire.messages.vectors import VectorQuery, VectorResponse

if TYPE_CHECKING:
    from kvorum.dynamodb.operations.vectors.owner import VectorOwner


class VectorSearch(Feature):
    """The node feature that scores the vectors in this node's replicas."""

    def __init__(self, runtime: ApiRuntime) -> None:
        self._runtime = runtime
        self._node = runtime.node
        self._owner: VectorOwner | None = None

    @property
    def owner(self) -> "VectorOwner":
        if self._owner is None:
            # Imported on first use, so that a node starts without loading the search or NumPy.
            from kvorum.dynamodb.operations.vectors.owner import VectorOwner

            self._owner = VectorOwner(self._runtime)
        return self._owner

    @override
    def message_handlers(self) -> Mapping[type[Message], MessageHandler]:
        return {VectorQuery: self._on_query, VectorResponse: self._node.queries.on_response}

    def _on_query(self, member: int, query: VectorQuery) -> None:
        self.owner.search(query, partial(self._respond, member))

    def _respond(self, member: int, response: VectorResponse) -> None:
        self._node.env.send(member, response)

    @override
    def on_table(self, settings: TableSettings) -> None:
        if settings.dropped and self._owner is not None:
            self._owner.cache.on_dropped(settings.id)

    @override
    def on_partition_left(self, partition: int) -> None:
        self.on_data_lost([partition])

    @override
    def on_wrong_records(self, partition: int, leaf: WrongLeaf) -> None:
        self.on_data_lost([partition])

    @override
    def on_data_lost(self, partitions: list[int] | None) -> None:
        if self._owner is not None:
            partition_of, lost = self._node.ring.partition_of_engine_key, set(partitions or ())
            self._owner.cache.discard_where(
                lambda prefix: partitions is None or partition_of(prefix) in lost
            )
