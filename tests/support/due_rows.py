"""Reads the due index of a node."""

from kvorum.model.records.liveness import NEVER
from kvorum.protocol.replicas.due_index import QUEUES
from kvorum.protocol.replicas.record_store import RecordStore


def queued_keys(records: RecordStore, *queues: int) -> list[bytes]:
    """Return the key of each row in some queues, or in all."""
    return [
        row.key
        for queue in queues or range(QUEUES)
        for partition in records.due.due_partitions(queue, NEVER)
        for row in records.due.read(queue, partition, 1 << 20)
    ]
