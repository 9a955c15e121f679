"""A stored sample of the records that ``kvorum dynamodb`` keeps in the catalog table."""

import json
from pathlib import Path

import msgspec
import pytest

from kvorum.dynamodb.emulator import backups
from kvorum.dynamodb.emulator.records import SETTINGS_KEY
from kvorum.dynamodb.emulator.settings_store import Settings
from tests.support.fakes.emulator import EmulatorNode

# The values by partition key and sort key, which are separated by "|".
RECORDS = json.loads((Path(__file__).parent / "emulator_records_1.json").read_text())


def stored(partition_key, prefix=b""):
    start = (partition_key + b"|" + prefix).decode()
    return [value.encode() for key, value in RECORDS.items() if key.startswith(start)]


def test_settings_are_read():
    (value,) = stored(SETTINGS_KEY)
    settings = msgspec.json.decode(value, type=Settings)
    assert settings.policies[""]["Policy"] == '{"Id": "b"}'
    assert (len(settings.insights), len(settings.destinations)) == (1, 1)


@pytest.mark.pure
def test_backup_is_restored(monkeypatch):
    def read_records(call, partition_key, prefix=b""):
        yield from ()
        return stored(partition_key, prefix)

    monkeypatch.setattr(backups, "read_records", read_records)
    db = EmulatorNode().db
    (backup,) = db.list_backups()["BackupSummaries"]
    db.restore_table_from_backup(TargetTableName="restored", BackupArn=backup["BackupArn"])
    assert [item["color"] for item in db.scan(TableName="restored")["Items"]] == [{"S": "red"}]
