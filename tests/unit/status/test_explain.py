"""How ``explain`` describes the state and durability of a single replica."""

import pytest

from kvorum.model.quorum import Resolution
from kvorum.status.explain import _replica_document, verdict
from kvorum.wire.messages import LocalRecord
from tests.golden.samples import RECORDS
from tests.support.fakes.recording import OneNode
from tests.support.mentions import assert_mentions


@pytest.mark.parametrize(
    ("on_disk", "volatile", "durability"),
    [(True, False, "yes"), (False, False, "not yet"), (False, True, "never")],
)
def test_explain_shows_whether_each_replica_has_the_record_on_disk(
    on_disk: bool, volatile: bool, durability: str
) -> None:
    record = RECORDS["first"]
    local_record = LocalRecord(1, 1, record, on_disk=on_disk, volatile=volatile)
    replica = _replica_document(OneNode().topology, local_record, record, Resolution.SIBLINGS)
    assert (replica.state, replica.durability) == ("current", durability)


@pytest.mark.parametrize("durable", [True, False])
def test_local_read_reports_whether_the_node_stores_data_only_in_memory(durable: bool) -> None:
    harness = OneNode(durable=durable).connect()
    harness.put(durability=0, w=1)
    assert harness.node.inspection.local_read(1, harness.key()).volatile is not durable


@pytest.mark.parametrize(
    ("record", "resolution", "expected"),
    [
        ("first", Resolution.SIBLINGS, "1 value"),
        ("siblings", Resolution.SIBLINGS, "2 siblings"),
        ("siblings", Resolution.MAP, "2 fields"),
        ("lww", Resolution.LWW, "1 value (last write wins)"),
        ("lww", Resolution.ATOMIC, "1 value (atomic)"),
    ],
)
def test_explanation_depends_on_the_conflict_resolution_mode(
    record: str, resolution: Resolution, expected: str
) -> None:
    summary = verdict([], RECORDS[record], resolution)
    assert_mentions(summary, "merged", f"{expected};", "all owners", "up to date")
