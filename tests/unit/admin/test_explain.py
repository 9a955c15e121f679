"""How ``explain`` describes the state and durability of a single replica."""

import pytest

from kvorum.admin.explain import _replica_document, verdict
from kvorum.model.quorum import Resolution
from kvorum.wire.messages import LocalRecord
from tests.golden.samples import RECORDS
from tests.support.fakes.recording import OneNode


@pytest.mark.parametrize(
    ("on_disk", "volatile", "durability"),
    [(True, False, "yes"), (False, False, "not yet"), (False, True, "never")],
)
def test_a_copy_is_on_disk_or_will_be_or_never(
    on_disk: bool, volatile: bool, durability: str
) -> None:
    record = RECORDS["first"]
    copy = LocalRecord(1, 1, record, on_disk=on_disk, volatile=volatile)
    replica = _replica_document(OneNode().topology, copy, record, Resolution.SIBLINGS)
    assert (replica.state, replica.durability) == ("current", durability)


@pytest.mark.parametrize("durable", [True, False])
def test_a_node_says_whether_it_keeps_anything_on_a_disk(durable: bool) -> None:
    one = OneNode(durable=durable).connect()
    one.put(durability=0, w=1)
    assert one.node.inspection.local_read(1, one.key()).volatile is not durable


@pytest.mark.parametrize(
    ("record", "resolution", "what"),
    [
        ("first", Resolution.SIBLINGS, "1 value"),
        ("siblings", Resolution.SIBLINGS, "2 siblings"),
        ("siblings", Resolution.MAP, "2 fields"),
        ("lww", Resolution.LWW, "1 value (last write wins)"),
        ("lww", Resolution.ATOMIC, "1 value (atomic)"),
    ],
)
def test_values_are_called_by_what_their_table_does(
    record: str, resolution: Resolution, what: str
) -> None:
    told = verdict([], RECORDS[record], resolution)
    assert told == f"merged from all replicas: {what}; all owners are up to date"
