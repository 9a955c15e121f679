"""A backup reads from all nodes at once, and still stores each Merkle tree leaf in one piece."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from kvorum.backup.creation import leaf_reader
from kvorum.backup.creation.create import make_backup
from kvorum.backup.repository import Backup, check_backup
from kvorum.base.thresholds import BACKUP_PAGE_ROWS
from kvorum.errors import Overloaded
from kvorum.features.backup.reader import BackupReader
from kvorum.model.key_hashing import SORT_KEY_OFFSET
from kvorum.protocol.replicas import scanner
from kvorum.testing import Cluster
from kvorum.wire.messages.backup import CopyQuery

# The records of one partition key are in the same leaf, so these leaves have 1 to 6 records.
KEYS = [(b"%d" % key, b"%d" % sort_key) for key in range(18) for sort_key in range(key % 6 + 1)]


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster() as cluster:
        cluster.client().table("default").put_many(dict.fromkeys(KEYS, b"value"), w=3)
        yield cluster


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a page have two records, and a request three leaves."""
    monkeypatch.setattr(scanner, "READ_BYTES", 1)
    monkeypatch.setattr(BACKUP_PAGE_ROWS, "value", 2)
    monkeypatch.setattr(leaf_reader, "LEAVES_PER_REQUEST", 3)


def back_up_and_check(cluster: Cluster, folder: Path) -> int:
    """Check that a new backup has every record once. Return the unused bytes of its data file."""
    path, manifest = make_backup(cluster.client(), folder, "a test")
    assert (manifest.is_complete, manifest.partitions_moving) == (True, 0)
    with closing(Backup(path)) as backup:
        assert check_backup(backup) == (len(KEYS), 0, [])
        rows = [row for snapshot in backup.contents for row in backup.rows(snapshot)]
    assert sorted((row.partition_key, row.engine_key[SORT_KEY_OFFSET:]) for row in rows) == sorted(
        KEYS
    )
    return path.with_suffix(".data").stat().st_size - manifest.bytes


@pytest.mark.parametrize("buffer_bytes", [0, 250, leaf_reader.BUFFER_BYTES_MAX])
def test_leaves_that_span_pages_of_several_nodes_are_written_once_and_contiguously(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, buffer_bytes: int
) -> None:
    monkeypatch.setattr(leaf_reader, "BUFFER_BYTES_MAX", buffer_bytes)
    assert back_up_and_check(cluster, tmp_path) == 0


@pytest.mark.parametrize("buffer_bytes", [0, leaf_reader.BUFFER_BYTES_MAX])
def test_leaf_is_read_again_if_a_request_fails_in_its_middle(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, buffer_bytes: int
) -> None:
    monkeypatch.setattr(leaf_reader, "BUFFER_BYTES_MAX", buffer_bytes)
    send_page = BackupReader._send_page
    refused: list[CopyQuery] = []

    def refuse_some(self: BackupReader, client: Any, query: CopyQuery, *page: Any) -> None:
        if len(query.start) > SORT_KEY_OFFSET and len(refused) < 4:
            refused.append(query)
            client.refuse(Overloaded("busy"))
        else:
            send_page(self, client, query, *page)

    monkeypatch.setattr(BackupReader, "_send_page", refuse_some)
    back_up_and_check(cluster, tmp_path)
    assert len(refused) == 4


def test_all_nodes_have_a_request_at_the_same_time(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = cluster.client()
    wait = client.runtime.wait
    most = 0

    def count_and_wait(call: Any, requests: list[Any]) -> None:
        nonlocal most
        queries = [request for request in requests if not request.done]
        most = max(most, sum(isinstance(request.query, CopyQuery) for request in queries))
        wait(call, requests)

    monkeypatch.setattr(client.runtime, "wait", count_and_wait)
    make_backup(client, tmp_path, "a test")
    assert most == 3
