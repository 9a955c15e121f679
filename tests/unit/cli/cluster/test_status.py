"""How ``kvorum status`` shows replica convergence, software versions and table sizes."""

from types import SimpleNamespace

import msgspec
import pytest

from kvorum.base.build_info import is_pure
from kvorum.cli.cluster.node_statuses import statuses_of
from kvorum.cli.cluster.status import _equality_text, _software_text, _tables_text
from kvorum.client.inspection_results import TableDescription
from kvorum.errors import NoNodeReachable, NotAllowed
from kvorum.wire.messages import NOT_COMPARED, UNEQUAL
from tests.support.fakes.recording import OneNode


@pytest.mark.parametrize(
    ("equal_for", "text"),
    [(UNEQUAL, "not"), (NOT_COMPARED, "unknown"), (0, "0 s"), (90_000_000, "1 min 30 s")],
)
def test_status_distinguishes_diverged_replicas_from_replicas_not_yet_compared(
    equal_for: int, text: str
) -> None:
    assert _equality_text(equal_for) == text


def test_only_a_node_that_reports_pure_python_counts_as_not_compiled():
    assert is_pure("kvorum 0.1.0.dev0 (pure Python)")
    assert not is_pure("kvorum 0.2.0.dev0 (compiled)")
    assert not is_pure("kvorum 0.1.0.dev0")


@pytest.mark.wording("how the line groups nodes by version")
def test_status_lists_versions_per_node_only_when_they_differ() -> None:
    answer = OneNode().connect().node.status(0)
    old = msgspec.structs.replace(answer, software="kvorum 1", engine="lmdb")
    new = msgspec.structs.replace(answer, software="kvorum 2", engine="memory", volatile=True)
    absent = NoNodeReachable("Connection refused")
    assert _software_text({"a": old, "b": old, "c": absent}) == "software: kvorum 1, lmdb"
    assert (
        _software_text({"a": old, "b": new, "c": old})
        == "software: kvorum 1, lmdb on a, c; kvorum 2, memory (volatile) on b"
    )


@pytest.mark.parametrize(
    ("records", "text"),
    [(None, "unknown"), (0, "all tables are empty"), (3, "default (about 3, 30 B)")],
    ids=["unknown", "empty", "some"],
)
def test_unknown_record_count_is_not_shown_as_empty(records: int | None, text: str) -> None:
    size = None if records is None else 10 * records
    table = TableDescription(
        "default",
        b"",
        2,
        2,
        "siblings",
        "one",
        True,
        0,
        100,
        1 << 20,
        records=records,
        record_bytes=size,
    )
    assert _tables_text([table]).endswith(text)


def test_missing_permission_is_reported_instead_of_unreachable_nodes() -> None:
    refused, absent = NotAllowed("shop may nothing"), NoNodeReachable("Connection refused")
    with pytest.raises(NotAllowed):
        statuses_of(SimpleNamespace(statuses=lambda: {"a": absent, "b": refused}))
    statuses_of(SimpleNamespace(statuses=lambda: {"a": OneNode().node.status(0), "b": refused}))
    statuses_of(SimpleNamespace(statuses=lambda: {"a": absent}))
