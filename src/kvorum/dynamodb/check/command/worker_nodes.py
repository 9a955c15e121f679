"""Gives each test worker a node of its own, which starts with the same tables as all others.

A suite may create its tables before any worker exists, as jest's ``globalSetup`` does. The writes
that come from outside the workers are therefore the *setup*, which is repeated on every node.
"""

from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from threading import Lock
from typing import Any, Final

import msgspec

from kvorum.dynamodb.check.command.forwarding import Connection, Request, Response, Send
from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.errors import CommandFailed
from kvorum.testing.dynamodb import DynamoDB, dynamodb_node

NO_WORKER: Final = ""
READS: Final = ("Get", "BatchGet", "TransactGet", "Query", "Scan", "Search", "Describe", "List")


@dataclass
class _Slot:
    """A node, which is started by its first request."""

    lock: Lock = field(default_factory=Lock)
    node: DynamoDB | None = None
    applied: int = 0  # The number of the setup's requests that the node has received.


class WorkerNodes:
    """The nodes of one run. All methods may be called from any thread."""

    def __init__(self, load: Callable[[str], None], behaviors: frozenset[Behavior]) -> None:
        """``load`` creates the initial tables on the node with the given native address."""
        self._load = load
        self._behaviors = behaviors
        self._running = ExitStack()
        self._lock = Lock()
        # The first worker takes over this node, so that a suite with one worker needs only one.
        self._first = _Slot()
        self._slots: dict[str, _Slot] = {}  # By worker.
        self._setup: list[Request] = []
        self._explanations: list[dict[str, Any]] = []  # Those that resets have deleted.

    def node_of(self, worker: str) -> DynamoDB:
        """Return a worker's node, as soon as it has all tables. Raises ``KvorumError``."""
        slot = self._slot_of(worker)
        with slot.lock:
            if slot.node is None:
                node = self._running.enter_context(dynamodb_node())
                self._load(node.address)
                self._switch_on(node)
                slot.node = node
            if slot is not self._first:
                self._repeat_setup(slot)
            return slot.node

    def on_success(self, worker: str, request: Request) -> None:
        """Add a request that has succeeded to the setup, if it belongs there."""
        if worker == NO_WORKER and not request.operation.startswith(READS):
            # With its invocation id, a repetition would count as a retry, and have no effect.
            self._setup.append(request.exempt().with_header("amz-sdk-invocation-id", ""))

    def reset(self, worker: str, request: Request, send: Send) -> Response:
        """Forward a reset, and then restore the initial tables, unless it names tables to keep."""
        node, slot = self.node_of(worker), self._slot_of(worker)
        with slot.lock:
            self._explanations += node.explanation_details() if self._behaviors else ()
            response = send(request)
            if response.status != 200:
                return response
            if not msgspec.json.decode(request.body or b"{}").get("keep"):
                if worker == NO_WORKER:
                    self._setup = []
                self._load(node.address)
                slot.applied = 0
                self._repeat_setup(slot)
            self._switch_on(node)
        return response

    def explanations(self) -> list[dict[str, Any]]:
        """Return what the behaviors of strict mode have done on all nodes."""
        nodes = [self._first.node, *(slot.node for slot in [*self._slots.values()][1:])]
        latest = [node.explanation_details() for node in nodes if node and self._behaviors]
        return self._explanations + [one for details in latest for one in details]

    def close(self) -> None:
        self._running.close()

    def _slot_of(self, worker: str) -> _Slot:
        if worker == NO_WORKER:
            return self._first
        with self._lock:
            if worker not in self._slots:
                self._slots[worker] = _Slot() if self._slots else self._first
            return self._slots[worker]

    def _switch_on(self, node: DynamoDB) -> None:
        if self._behaviors:
            node.strict(without=sorted(frozenset(Behavior) - self._behaviors))

    def _repeat_setup(self, slot: _Slot) -> None:
        assert slot.node is not None
        if requests := self._setup[slot.applied :]:
            slot.applied += len(requests)
            with closing(Connection(slot.node.endpoint_url)) as connection:
                for request in requests:
                    response = connection.send(request)
                    # The node refuses a request if the worker's tests have changed its table in the
                    # meantime, as a shared node would. Any other failure would lose data.
                    if response.status >= 500:
                        reason = response.body.decode(errors="replace")
                        raise CommandFailed(f"the setup's {request.operation} failed: {reason}")
