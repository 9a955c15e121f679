"""A restore brings back the names of consumers, but not what they had received."""

from contextlib import closing
from pathlib import Path

import pytest

from kvorum import TEXT, BadRequest
from kvorum.backup.create import make_backup
from kvorum.backup.repository import Backup, find_backup
from kvorum.backup.restore import Restore
from kvorum.testing import Cluster


@pytest.mark.long
@pytest.mark.parametrize("only_one_table", [False, True])
def test_consumer_must_start_anew_after_a_restore(tmp_path: Path, only_one_table: bool) -> None:
    with Cluster() as cluster:
        client = cluster.client()
        client.create_table("items")
        client.table("items", values=TEXT).set("a", "1")
        assert len(list(client.table("items").follow("copy", timeout_seconds=0))) == 1
        _, manifest = make_backup(client, tmp_path, "a test")
    assert [table["name"] for table in manifest.tables] == ["default", "items"]
    assert list(manifest.consumers.values()) == [["copy"]]

    with Cluster() as cluster, closing(Backup(find_backup(tmp_path))) as backup:
        client = cluster.client()
        restore = Restore(client, backup, lambda written: None)
        restored = restore.run_table("items") if only_one_table else restore.run()
        assert restored.records == 1
        table = client.table("items", values=TEXT)
        with pytest.raises(BadRequest, match=r"restored from a backup.*anew=True"):
            next(table.follow("copy", timeout_seconds=0))
        changes = table.follow("copy", anew=True, timeout_seconds=0)
        assert [(change.key, change.value) for change in changes] == [("a", "1")]
