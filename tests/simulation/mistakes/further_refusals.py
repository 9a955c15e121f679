"""Deliberate mistakes that make a call fail or wait although the nodes that it needs are available.

None of them loses data or returns a wrong value, so only a check of errors and delays can find
them.
"""

from typing import Any

import pytest

from kvorum.client.core.key_order import KeyOrder
from kvorum.errors import NOT_OWNER, QuorumNotMet
from kvorum.features.atomic.requests import AtomicRequests
from kvorum.protocol.replicas.version_writer import NotWritten
from kvorum.protocol.requests.put import PutCoordinator
from kvorum.protocol.requests.put_replication import PutReplication
from kvorum.protocol.requests.replica_handler import ReplicaHandler


def replica_reports_a_crash_as_a_lost_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    """A get raises ``QuorumNotMet`` if one owner is catching up while another is unreachable."""
    initialize = ReplicaHandler.__init__

    def without_kept_data(handler: ReplicaHandler, *arguments: Any, **options: Any) -> None:
        initialize(handler, *arguments, **options)
        handler.has_kept_data = lambda partition: False

    monkeypatch.setattr(ReplicaHandler, "__init__", without_kept_data)


def put_awaits_a_silent_owner_although_fallbacks_suffice(monkeypatch: pytest.MonkeyPatch) -> None:
    """A put that needs a fallback node for a paused owner responds only at the node's timeout."""
    start_with_fallback = PutReplication._start_with_fallback

    def keep_awaiting(put: PutReplication, *arguments: Any) -> None:
        late = put.late
        start_with_fallback(put, *arguments)
        put.late = late

    monkeypatch.setattr(PutReplication, "_start_with_fallback", keep_awaiting)
    monkeypatch.setattr(PutReplication, "_stop_awaiting", lambda put, peer: None)


def client_queues_writes_behind_a_refused_write(monkeypatch: pytest.MonkeyPatch) -> None:
    """After one refusal, the client's writes of that key time out, even once the fault is over."""
    remove = KeyOrder.remove

    def remove_unless_refused(order: KeyOrder, put: Any) -> None:
        if not isinstance(put.error, QuorumNotMet):
            remove(order, put)

    monkeypatch.setattr(KeyOrder, "remove", remove_unless_refused)


def delete_takes_a_moving_partition_for_a_moved_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every owner refuses a delete without a context while the key's partition is moving."""
    write_over = PutCoordinator._write_over

    def refuse_while_moving(coordinator: PutCoordinator, put: Any, record: bytes) -> None:
        is_moving = not coordinator.requests.core.ring.is_settled(coordinator.partition)
        is_new = coordinator.requests.put_ids.find(put.client_id, put.counter) is None
        if put.is_delete and put.reads_first and is_moving and is_new:
            raise NotWritten(NOT_OWNER, "the partition has moved; nothing was written")
        write_over(coordinator, put, record)

    monkeypatch.setattr(PutCoordinator, "_write_over", refuse_while_moving)


def rerouted_atomic_request_leaks_a_slot(monkeypatch: pytest.MonkeyPatch) -> None:
    """After enough failovers, a node refuses all atomic requests with ``Overloaded``."""
    retry_later = AtomicRequests.retry_later

    def count_twice(requests: AtomicRequests, request: Any) -> None:
        requests.in_flight += 1
        retry_later(requests, request)

    monkeypatch.setattr(AtomicRequests, "retry_later", count_twice)
