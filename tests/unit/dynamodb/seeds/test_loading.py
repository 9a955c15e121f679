"""Reading the folder of ``kvorum dynamodb --load``."""

import json

import pytest

from kvorum.cli.framework.output import out
from kvorum.dynamodb.seeds.loading import read_seeds

DEFINITION = {"KeySchema": [{"AttributeName": "clé", "KeyType": "HASH"}]}


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le"])
def test_definition_is_read_in_the_encodings_of_windows(tmp_path, encoding):
    (tmp_path / "carts.table.json").write_text(json.dumps(DEFINITION, ensure_ascii=False), encoding)
    assert read_seeds(tmp_path, out)[0].definition["KeySchema"] == DEFINITION["KeySchema"]


def test_outputs_of_create_table_and_describe_time_to_live_are_read(tmp_path):
    expiry = {"TimeToLiveStatus": "ENABLED", "AttributeName": "until"}
    document = {"TableDescription": DEFINITION, "TimeToLiveDescription": expiry}
    (tmp_path / "carts.table.json").write_text(json.dumps(document))
    [seed] = read_seeds(tmp_path, out)
    assert seed.definition["KeySchema"] == DEFINITION["KeySchema"]
    assert seed.time_to_live == {"AttributeName": "until"}


def test_backup_copies_of_item_files_are_ignored(tmp_path):
    (tmp_path / "carts.table.json").write_text(json.dumps(DEFINITION))
    wanted = ["", ".2.csv", ".json", ".json.gz", ".jsonl", ".jsonl.gz", ".tsv"]
    copies = [".json~", ".json.bak", ".json.orig", ".old.json", " copy.json", ".csv.part"]
    for suffix in wanted + copies:
        (tmp_path / f"carts.items{suffix}").touch()
    (tmp_path / "#carts.items.json#").touch()
    [seed] = read_seeds(tmp_path, out)
    assert [file.name.removeprefix("carts.items") for file in seed.items] == wanted
