"""The background work reads the table descriptions again only if its summary may be outdated."""

import pytest

from kvorum.dynamodb.operations.store.catalog import Catalog
from kvorum.dynamodb.operations.tables.stream_specification import STREAM_RETENTION_SECONDS
from kvorum.features.atomic import leader_scan
from kvorum.features.atomic.feature import AtomicTables
from tests.support.fakes.streams import StreamedTable

pytestmark = pytest.mark.pure


class Polled:
    """A node with a table that has a stream. It counts its reads of the descriptions."""

    def __init__(self, patch):
        self.table, self._reads, records = StreamedTable(), [], Catalog.records
        patch.setattr(Catalog, "records", lambda *one: self._reads.append(1) or records(*one))
        self.table.node.api.maintenance.start()
        assert self.reads_in_next_polls() == 1

    def reads_in_next_polls(self):
        self._reads.clear()
        self.table.node.run_in_background(12)
        return len(self._reads)

    @property
    def is_streamless(self):
        node = self.table.node.one.node
        (stored,) = [one for one in node.registry.tables() if ".things." in one.name]
        return node.feature(AtomicTables).groups.retention.unread.before(stored.id) > 0


@pytest.fixture
def polled(monkeypatch):
    return Polled(monkeypatch)


def test_descriptions_are_read_once_after_each_change_and_not_after_writes(polled):
    polled.table.put(1)
    assert polled.reads_in_next_polls() == 0
    polled.table.create("other")
    assert polled.reads_in_next_polls() == 1
    polled.table.client.delete_table(TableName="other")
    assert polled.reads_in_next_polls() == 1
    assert polled.reads_in_next_polls() == 0


def test_each_poll_reads_the_descriptions_if_the_leader_sends_no_hash(polled, monkeypatch):
    monkeypatch.setattr(leader_scan, "_leaf_hash", lambda *_: 0)
    assert polled.reads_in_next_polls() >= 2


def test_end_of_a_streams_retention_is_noticed_without_a_change(polled):
    polled.table.set_stream(False)
    polled.reads_in_next_polls()
    assert not polled.is_streamless
    polled.table.node.pass_time(STREAM_RETENTION_SECONDS * 1_000_000)
    polled.reads_in_next_polls()
    assert polled.is_streamless
