"""The order in which a restore sends its records."""

from random import Random

from kvorum.backup.formats.data_file import BackupRow
from kvorum.backup.restoring import restore_order

POSITIONS = Random(0).sample(range(1 << 32), 2_000)


def bands():
    rows = [(position, "table", BackupRow(b"%d" % position, b"", b"")) for position in POSITIONS]
    return [
        [(partition, int(row.engine_key)) for _, partition, row in band]
        for band in restore_order.sorted_bands(rows, 128)
    ]


def test_partitions_are_written_side_by_side_and_each_in_ascending_order():
    found = bands()
    by_partition = sorted((row for band in found for row in band), key=lambda row: row[0])
    assert by_partition == [(position >> 25, position) for position in sorted(POSITIONS)]
    assert len(found) == 4
    assert all(len({partition for partition, _ in band[:32]}) > 12 for band in found)


def test_restore_without_temporary_space_is_sorted_in_small_parts(monkeypatch, tmp_path):
    monkeypatch.setattr(restore_order, "gettempdir", lambda: tmp_path / "missing")
    monkeypatch.setattr(restore_order, "SORT_BYTES_IN_MEMORY", 50_000)
    found = bands()
    assert sorted(position for band in found for _, position in band) == sorted(POSITIONS)
    assert len(found) == 3 * 4
