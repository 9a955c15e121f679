"""A downloaded DynamoDB export is checked against its manifests."""

import gzip
import hashlib
import json
from base64 import b64encode
from pathlib import Path

import pytest

from kvorum.cli.framework.output import out
from kvorum.errors import SettingsInvalid
from kvorum.importer.files import data_files

ITEM = b'{"Item":{"id":{"S":"a"}}}\n'
DATA = gzip.compress(ITEM * 2)


def entry(name: str, folder: str = "AWSDynamoDB/1/data") -> bytes:
    checksum = b64encode(hashlib.md5(DATA).digest()).decode()
    fields = {"itemCount": 2, "md5Checksum": checksum, "dataFileS3Key": f"{folder}/{name}.json.gz"}
    return json.dumps(fields).encode() + b"\n"


def write_export(folder: Path, changes: dict[str, bytes | None]) -> list[list[str]]:
    """Write an export, and return the different arguments with which a user can name it."""
    (folder / "data").mkdir()
    files = {
        "manifest-summary.json": b'{"itemCount": 4}',
        "manifest-files.json": entry("a") + entry("b"),
        "data/a.json.gz": DATA,
        "data/b.json.gz": DATA,
    }
    for name, data in (files | changes).items():
        if data is not None:
            (folder / name).write_bytes(data)
    return [[str(folder)], [str(folder / "data")], [*map(str, folder.glob("data/*"))]]


@pytest.mark.parametrize(
    "changes", [{}, {"data/b.json.gz": ITEM * 2}, {"data/b.json.gz": None, "data/b.json": ITEM * 2}]
)
def test_intact_export_is_accepted_even_if_decompressed(tmp_path, changes):
    for names in write_export(tmp_path, changes):
        assert sorted(Path(file).name[0] for file in data_files(names, out)) == ["a", "b"]


@pytest.mark.parametrize(
    ("changes", "named"),
    [
        ({"data/b.json.gz": b""}, "b.json.gz.*itemCount"),
        ({"data/b.json.gz": None}, "b.json.gz"),
        ({"data/b.json.gz": None, "data/b.json": ITEM}, "b.json.*itemCount"),
        ({"data/b.json.gz": gzip.compress(ITEM.upper() * 2)}, "b.json.gz.*md5Checksum"),
        ({"manifest-files.json": entry("a"), "manifest-summary.json": None}, "b.json.gz"),
        ({"manifest-files.json": entry("a"), "data/b.json.gz": None}, "manifest-summary.json"),
        ({"manifest-files.json": entry("c", "AWSDynamoDB/data")}, "incremental"),
        ({"manifest-summary.json": b'{"exportType": "INCREMENTAL_EXPORT"}'}, "incremental"),
    ],
)
def test_partial_export_is_refused(tmp_path, changes, named):
    for names in write_export(tmp_path, changes):
        with pytest.raises(SettingsInvalid, match=named):
            data_files(names, out)


def test_export_without_its_list_of_files_is_refused(tmp_path):
    write_export(tmp_path, {"manifest-files.json": None})
    with pytest.raises(SettingsInvalid, match=r"manifest-files\.json"):
        data_files([str(tmp_path)], out)
