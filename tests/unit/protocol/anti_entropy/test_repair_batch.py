"""Tests repair batches: each record is sent once, and is counted when the peer responds."""

from struct import pack

import pytest

from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import encode_stored_record
from kvorum.protocol.anti_entropy.repair_batch import RepairBatch
from kvorum.protocol.replicas.partition_state import FIRST_GENERATION
from kvorum.protocol.replicas.reap_generations import make_generation
from kvorum.wire.batch_client import NOT_ASSIGNED, OK, RECORD, STALE_GENERATION
from tests.support.fakes.recording import Answer, OneNode, generation_of
from tests.support.records import dot, value

SECOND = make_generation(2, 2)
THIRD = make_generation(3, 2)
NAMES = (b"alice", b"bob", b"carol")
STALE: Answer = (STALE_GENERATION, pack("<QQ", SECOND, FIRST_GENERATION))


class BatchScenario:
    """Member 1 stores a few records and sends them to member 2."""

    def __init__(self, size: int = 4) -> None:
        self.harness = OneNode().connect()
        self.keys = [self.harness.key(name) for name in NAMES]
        self.record = first_record(value(dot(8, 1), b"x" * size))
        for name, key in zip(NAMES, self.keys, strict=True):
            self.harness.node.records.write(
                key, None, encode_stored_record(dot(1, 1), name, self.record)
            )
        self.done = 0
        self.batch = RepairBatch(self.harness.node, self.harness.node.reap_generations, {}, 2)

    def on_done(self) -> None:
        self.done += 1

    def add(self, count: int = 1) -> "BatchScenario":
        for key in self.keys[:count]:
            stored = self.harness.store.get(key)
            assert stored
            partition = self.harness.ring.partition_of_engine_key(key)
            self.batch.add(partition, [(key, stored)], FIRST_GENERATION)
        return self

    def sealed(self) -> "BatchScenario":
        self.batch.seal(self.on_done)
        return self

    @property
    def result(self) -> tuple[int, int, int]:
        """The numbers of accepted records, failed records, and calls of ``on_done``."""
        return (self.batch.sent, self.batch.failed, self.done)


@pytest.mark.parametrize(
    "payload",
    [pack("<QQ", THIRD, SECOND), b"", b"no generation"],
    ids=["set aside", "nothing", "garbage"],
)
def test_record_is_not_resent_if_replica_is_stale_or_response_is_malformed(payload: bytes) -> None:
    """A replica that missed a reap round is stale, and a malformed response allows no retry."""
    scenario = BatchScenario().add().sealed()
    scenario.harness.answers(2, (STALE_GENERATION, payload))
    assert scenario.harness.asked(2) == []
    assert scenario.result == (0, 1, 1)


def test_record_on_its_way_is_not_sent_again_and_completes_both_batches() -> None:
    scenario = BatchScenario().add().sealed()
    first, node = scenario.batch, scenario.harness.node
    scenario.batch = RepairBatch(node, node.reap_generations, first.deliveries, 2)
    scenario.add().sealed()
    assert scenario.done == 0
    scenario.harness.answers(2, (OK, b""))
    assert (first.sent, scenario.result, first.deliveries) == (1, (1, 0, 2), {})


# Records that are sent in bulk, as runs.


class BulkScenario(BatchScenario):
    """Member 1 sends the records to a member that supports runs (many records in one entry)."""

    def __init__(self) -> None:
        super().__init__()
        self.batch.in_runs = True


@pytest.mark.parametrize("response", [NOT_ASSIGNED, STALE, (RECORD, b"no answer to a put"), None])
def test_rejected_bulk_transfer_is_left_for_the_next_anti_entropy_round(
    response: Answer | None,
) -> None:
    scenario = BulkScenario().add().sealed()
    assert len(scenario.harness.asked(2)) == 1
    if response is None:
        scenario.harness.disconnect(2)
    else:
        scenario.harness.answers(2, response)
    assert scenario.result == (0, 1, 1)
    assert (generation_of(scenario.harness.node, scenario.keys[0]) == SECOND) is (response == STALE)
