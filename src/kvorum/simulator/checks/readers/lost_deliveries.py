"""Decides whether a loss of data has made the cluster forget a delivery of ``follow()``.

The cluster remembers a delivery in the consumer's lease, and afterwards in a receipt. If it loses
that record, it cannot know that the consumer's copy of the key needs a correction. A difference in
a key is therefore excused, but only if both of these conditions hold for its last delivery:

- No node has the receipt of that delivery.
- A write quorum of the nodes that had stored the receipt has lost data since, or the lease may have
  lost a committed write since the delivery.

The first condition alone would excuse a protocol that loses receipts, and the second alone would
excuse keys that the loss has not affected.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

import msgspec

from kvorum.client.follow.requests import Lease, RecordKey
from kvorum.model.key_hashing import SORT_KEY_OFFSET
from kvorum.model.records.record import Value, split_values
from kvorum.model.records.stored_record import partition_key_of, record_of
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.runtime.ledger import Cause

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.runtime.process import Process
    from kvorum.simulator.simulation import World


@dataclass(frozen=True, slots=True)
class Delivery:
    """The delivery that a consumer's copy has for a key."""

    index: int
    requested_at: int  # When the worker asked for the batch, which is before it wrote the lease.


class LostDeliveryChecker:
    """Tracks which machines have stored the receipts and the lease of one consumer."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._receipt_keys: dict[RecordKey, bytes] = {}  # The engine keys of the receipts.
        # By key and index: when each machine first stored the receipt.
        self._receipts: dict[tuple[RecordKey, int], dict[Machine, int]] = {}
        self._lease_key = b""
        self._lease_replicas: dict[Machine, None] = {}
        self._lease_leaders: dict[int, Machine] = {}  # By index: who first stored such a lease.

    def on_receipt(self, process: "Process", key: bytes, stored: bytes) -> None:
        record_key = partition_key_of(stored), key[SORT_KEY_OFFSET:]
        self._receipt_keys[record_key] = key
        machines = self._receipts.setdefault((record_key, _value_of(stored).clock), {})
        machines.setdefault(process.machine, self._world.schedule.now)

    def on_lease(self, process: "Process", key: bytes, stored: bytes) -> None:
        self._lease_key = key
        self._lease_replicas[process.machine] = None
        if data := _value_of(stored).data:
            index = msgspec.msgpack.decode(data, type=Lease).index
            self._lease_leaders.setdefault(index, process.machine)

    def on_removed(self, process: "Process", key: bytes) -> None:
        node = process.node
        if node.partitions.current[node.ring.partition_of_engine_key(key)] < 0:
            process.machine.note_loss(Cause.SET_ASIDE, key)

    def loss_of(self, key: RecordKey, delivery: Delivery) -> Exemption | None:
        """Return whether a loss of data has removed the cluster's record of a delivery."""
        if self._has_receipt(key, delivery.index):
            return None
        data_loss, stored_at = self._world.data_loss, self._receipts.get((key, delivery.index))
        if stored_at and (loss := data_loss.of_receipt(self._receipt_keys[key], stored_at)):
            return loss
        leader = self._lease_leaders[delivery.index]
        return data_loss.of_lease(
            self._lease_key, leader, self._lease_replicas, delivery.requested_at
        )

    def _has_receipt(self, key: RecordKey, index: int) -> bool:
        if key not in self._receipt_keys:
            return False
        replicas = [process.stored(self._receipt_keys[key]) for process in self._world.running]
        return any(stored and _value_of(stored).clock >= index for stored in replicas)


def _value_of(stored: bytes) -> Value:
    return Value(split_values(record_of(stored))[0])
