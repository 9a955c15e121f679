"""Keeps a consumer's requests on one node, while that node is healthy.

The node that serves a consumer subscribes to the writes of every other node, and remembers which of
them have nothing (``features/targeted_search.py``). Changing the node repeats that work.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeVar

from kvorum.base.durations import QUIET_PERIOD
from kvorum.base.overrides import override
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.wire.messages.activity import ActivityAnswer
from kvorum.wire.messages.base import ClientAnswer
from kvorum.wire.messages.changes import ChangesAnswer
from kvorum.wire.messages.consumers import CandidatesAnswer

if TYPE_CHECKING:
    from kvorum.client.core.node_connection import NodeConnection

Answer = TypeVar("Answer", ActivityAnswer, ChangesAnswer, CandidatesAnswer)


class ServingNode:
    """The node to which one consumer sends its requests."""

    def __init__(self) -> None:
        self.member = 0
        # Whether the last request has ended with the member's invitation to stay (``keep_node``).
        self.is_kept = False
        # The consumer then changes the node in any case, because the node's own replicas may lag
        # for a reason that it cannot detect.
        self.kept_until = 0


class ConsumerPoll(ControlRequest[Answer]):
    """A request of a consumer, which prefers the node that has served the previous one."""

    __slots__ = ("_node", "_sent_to", "_was_kept")

    def __init__(
        self, query: Any, answer_type: type[Answer], table: str, node: ServingNode
    ) -> None:
        ControlRequest.__init__(self, query, answer_type, table)
        self._node: ServingNode = node
        self._sent_to: int = 0
        # If this request fails, the next one goes to any node.
        self._was_kept: bool = node.is_kept
        node.is_kept = False

    @override
    def preferred_members(self) -> tuple[int, ...]:
        node = self._node
        return (node.member,) if self._was_kept and self.submitted_at < node.kept_until else ()

    @override
    def frame(self, number: int, connection: NodeConnection, lowest_open: int) -> bytes:
        self._sent_to = connection.member
        return ControlRequest.frame(self, number, connection, lowest_open)

    @override
    def read(self, payload: bytes, message: ClientAnswer | None) -> Answer:
        answer: Answer = ControlRequest.read(self, payload, message)
        node = self._node
        if self._sent_to not in self.preferred_members():
            node.member, node.kept_until = self._sent_to, self.submitted_at + QUIET_PERIOD.us
        node.is_kept = answer.keep_node
        return answer
