"""A restore sends records in runs where it can, and as puts everywhere else."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random
from statistics import mean
from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from kvorum.backup.creation.create import make_backup
from kvorum.backup.formats.data_file import BackupRow
from kvorum.backup.repository import Backup
from kvorum.backup.restoring import record_writer
from kvorum.backup.restoring.restore import Restore
from kvorum.backup.restoring.restore_buffer import RestoreBuffer
from kvorum.base.config import NodeConfig
from kvorum.base.thresholds import RESTORE_RUN_RECORDS
from kvorum.errors import CommandFailed
from kvorum.features.backup.run_writer import RunWriter
from kvorum.model.key_hashing import SORT_KEY_OFFSET
from kvorum.model.records.stored_record import partition_key_of, record_of
from kvorum.simulator.runtime import machine
from kvorum.simulator.runtime.process import Process
from kvorum.testing import Cluster
from kvorum.wire.messages.backup import RUN_BYTES_MAX, RUN_ROWS_MAX
from tests.support.mentions import assert_mentions
from tests.unit.backup.test_backups import process_of

# The records of one partition key are in one partition, so those of "many" need two runs.
VALUES = {
    **{(b"%d" % key, b"%d" % sort_key): b"value" for key in range(20) for sort_key in range(2)},
    **{(b"many", b"%d" % sort_key): b"value" for sort_key in range(RUN_ROWS_MAX + 30)},
}
Records = dict[tuple[bytes, bytes], bytes]


def stored_at(cluster: Cluster, node: str) -> Records:
    rows = process_of(cluster, node).store.scan(b"\1", b"\2", 1_000)
    return {(partition_key_of(copy), key[SORT_KEY_OFFSET:]): record_of(copy) for key, copy in rows}


def count_puts(cluster: Cluster, nodes: str) -> int:
    return sum(process_of(cluster, node).node.env.counters.puts for node in nodes)


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Records]:
    with Cluster() as cluster:
        client = cluster.client()
        client.table("default").put_many(VALUES, w=3)
        path, _ = make_backup(client, tmp_path_factory.mktemp("backups"), "a test")
        return path, stored_at(cluster, "a")


@pytest.fixture(autouse=True)
def short_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RESTORE_RUN_RECORDS, "value", 2)


@pytest.fixture
def backup(source: tuple[Path, Records]) -> Iterator[Backup]:
    with closing(Backup(source[0])) as backup:
        yield backup


def test_restore_needs_no_puts_and_survives_a_power_loss_of_all_nodes(
    source: tuple[Path, Records], backup: Backup
) -> None:
    with Cluster() as cluster:
        progress: list[int] = []
        restored = Restore(cluster.client(), backup, progress.append).run_table("default", "old")
        assert restored.records == progress[-1] == len(VALUES)
        assert count_puts(cluster, "abc") == 0
        cluster.lose_power("abc", at_once=True)
        cluster.start("abc", at_once=True)
        assert [stored_at(cluster, node) for node in "abc"] == [source[1]] * 3


def test_restore_uses_puts_for_partitions_with_few_records(
    source: tuple[Path, Records], backup: Backup, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.undo()
    with Cluster() as cluster:
        assert Restore(cluster.client(), backup).run().records == len(VALUES)
        assert 30 <= count_puts(cluster, "abc") <= 40
        assert stored_at(cluster, "a") == source[1]


@pytest.mark.parametrize("bytes_max", [record_writer.WINDOW_BYTES, 1])
def test_puts_of_all_bands_are_sent_together_unless_they_are_large(
    source: tuple[Path, Records], backup: Backup, monkeypatch: pytest.MonkeyPatch, bytes_max: int
) -> None:
    monkeypatch.undo()
    monkeypatch.setattr("kvorum.backup.restoring.restore_order.BAND_PARTITIONS", 1)
    monkeypatch.setattr(record_writer, "WINDOW_BYTES", bytes_max)
    steps: list[int] = []
    put_all = record_writer.RecordWriter._put_all

    def counting(writer: record_writer.RecordWriter, table: str, rows: list[BackupRow]) -> None:
        steps.append(len(rows))
        put_all(writer, table, rows)

    monkeypatch.setattr(record_writer.RecordWriter, "_put_all", counting)
    with Cluster() as cluster:
        Restore(cluster.client(), backup).run()
        puts = count_puts(cluster, "abc")
        assert puts >= 30
        assert steps == ([1] * puts if bytes_max == 1 else [puts])
        assert stored_at(cluster, "a") == source[1]


def test_restore_uses_puts_while_an_owner_is_down(
    source: tuple[Path, Records], backup: Backup
) -> None:
    with Cluster() as cluster:
        cluster.kill("c")
        assert Restore(cluster.client(), backup).run_table("default", "old").records == len(VALUES)
        assert count_puts(cluster, "ab") == len(VALUES)
        assert stored_at(cluster, "a") == stored_at(cluster, "b") == source[1]


def test_restore_uses_puts_if_nodes_do_not_support_runs(
    source: tuple[Path, Records], backup: Backup, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(RunWriter, "request_handlers", lambda self: {})
    monkeypatch.setattr(record_writer, "BATCH_ROWS", 70)
    with Cluster() as cluster:
        assert Restore(cluster.client(), backup).run().records == len(VALUES)
        assert count_puts(cluster, "abc") == len(VALUES)
        assert stored_at(cluster, "a") == source[1]


def test_full_buffer_yields_groups_of_nearly_twice_the_average_size_and_loses_no_record() -> None:
    buffer, random = RestoreBuffer(rows_max=1_000, bytes_max=1 << 30), Random(1)
    rows = [BackupRow(b"%05d" % number, b"", b"") for number in range(10_000)]
    groups = []
    for row in rows:
        if buffer.add("table", random.randrange(100), row):
            groups += buffer.take_largest()["table"]
        assert buffer.rows < 1_000
    assert mean(map(len, groups)) > 17
    while buffer.rows:
        groups += buffer.take_largest()["table"]
    assert sorted(row for group in groups for row in group) == rows


def test_runs_are_sent_to_other_regions_without_anti_entropy(
    source: tuple[Path, Records], backup: Backup
) -> None:
    with Cluster(regions=("eu", "us")) as cluster:
        Restore(cluster.client("a"), backup).run()
        assert count_puts(cluster, "abcdef") == 0
        cluster.sleep(0.2)
        assert [stored_at(cluster, node) for node in "def"] == [source[1]] * 3
        counters = [process_of(cluster, node).node.env.counters for node in "abcdef"]
        assert not any(each.exchange_sent for each in counters)


def test_only_records_that_are_too_large_for_a_run_are_sent_as_puts(tmp_path: Path) -> None:
    sizes = {b"1": RUN_BYTES_MAX, **dict.fromkeys((b"2", b"3", b"4", b"5"), RUN_BYTES_MAX // 3)}
    with Cluster() as cluster:
        client = cluster.client()
        values = {(b"key", sort_key): bytes(size) for sort_key, size in sizes.items()}
        client.table("default").put_many(values, w=3)
        path, _ = make_backup(client, tmp_path, "a test")
        expected = stored_at(cluster, "a")
    with Cluster() as cluster, closing(Backup(path)) as backup:
        assert Restore(cluster.client(), backup).run().records == len(sizes)
        assert count_puts(cluster, "abc") == 1
        assert stored_at(cluster, "a") == expected


@pytest.mark.parametrize("resolution", ["lww", "atomic"])
@pytest.mark.parametrize(
    ("setting", "limit", "key", "size"),
    [
        ("partition_key_bytes_max", 50, ("k" * 100, ""), 1),
        ("sort_key_bytes_max", 50, ("k", "s" * 100), 1),
        ("value_bytes_max", 1_000, ("k", ""), 5_000),
        ("value_bytes_max", 1_000, ("k", ""), 100_000),  # The client refuses to send this one.
    ],
)
def test_restore_that_exceeds_a_limit_names_the_setting_to_raise(
    tmp_path: Path, resolution: str, setting: str, limit: int, key: tuple[str, str], size: int
) -> None:
    with Cluster(1) as cluster:
        cluster.client().create_table("large", resolution=resolution)
        cluster.client().table("large").set_many({key: bytes(size)})
        path, _ = make_backup(cluster.client(), tmp_path, "a test")

    def limited_process(host: Any, store: Any, config: NodeConfig) -> Process:
        return Process(host, store, replace(config, context_bytes_max=1_000, **{setting: limit}))

    with (
        patch.object(machine, "Process", limited_process),
        Cluster(1) as cluster,
        closing(Backup(path)) as backup,
        pytest.raises(CommandFailed) as raised,
    ):
        Restore(cluster.client(), backup).run()
    assert_mentions(str(raised.value), setting, "Raise")
