"""The disk space and the advice on engines in ``kvorum status``."""

from msgspec.structs import replace

from kvorum.base.quantities import size_text
from kvorum.cli.cluster.status import LMDB_RECORDS_MAX, show_disk_space
from tests.support.fakes.recording import OneNode
from tests.support.mentions import assert_mentions


def test_node_reports_its_data_and_its_log():
    one = OneNode(count=1, n=1)
    one.put(value=bytes(50_000), w=1, durability=0)
    one.store.end_turn()
    status = one.node.status(0)
    assert 50_000 < status.data_bytes < 51_000
    assert status.log_bytes > status.data_bytes


def test_reusable_space_counts_as_available_and_unknown_space_is_not_shown(capsys):
    status = replace(OneNode().node.status(0), reusable_bytes=3000, disk_free_bytes=5000)
    show_disk_space({"new": status, "old": replace(status, engine_bytes=-1)})
    (line,) = capsys.readouterr().out.splitlines()
    assert_mentions(line, "new", f"{size_text(3000)} reusable", f"{size_text(8000)} available")


def test_only_large_lmdb_nodes_are_advised_to_change_their_engine(capsys):
    large = replace(OneNode().node.status(0), engine="lmdb", records=LMDB_RECORDS_MAX)
    show_disk_space(
        {"a": replace(large, records=5), "b": large, "c": replace(large, engine="rocksdb")}
    )
    assert_mentions(capsys.readouterr().err, "LMDB: b.", "migrate-engine")
