"""An export followed by an import gives an equal table, whatever the table had in between."""

import json
import pickle
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest

import kvorum
from kvorum.cli import main
from kvorum.cli.framework import common_options
from kvorum.client.arguments import BYTES
from kvorum.testing import Cluster

KINDS = ["siblings", "lww", "atomic", "set", "map", "counter"]
SPACED = kvorum.Codec(lambda value: json.dumps(value).encode(), json.loads, "application/json")
SAMPLES: dict[str, tuple[kvorum.Codec[Any], Any]] = {
    "json": (kvorum.JSON, (1, "süß")),
    "spaced": (SPACED, (1, "süß")),
    "text": (kvorum.TEXT, "vip"),
    "bytes": (BYTES, b"\xff\0"),
    "pickle": (kvorum.Codec(pickle.dumps, pickle.loads), frozenset([1])),
}
STORED_EXPORTS = Path(__file__).parents[3] / "golden" / "exports"
_numbers = count()


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster() as cluster:
        yield cluster


class Scene:
    """A new table, and a file for its export."""

    def __init__(self, client: kvorum.Client, folder: Path) -> None:
        self.client, self.table, self.file = client, f"t{next(_numbers)}", folder / "rows.jsonl"

    def create(self, kind: str, **settings: Any) -> None:
        self.kind = kind
        self.client.create_table(self.table, resolution=kind, **settings)

    def write(self, key: str, name: str, codec: Any, value: Any, **options: Any) -> None:
        if self.kind == "counter":
            self.client.counters(self.table)[key].add(len(name))
        elif self.kind == "set":
            self.client.sets(self.table, values=codec)[key].change([value], **options)
        elif self.kind == "map":
            self.client.maps(self.table, values=codec)[key].change({name: value}, **options)
        else:
            self.client.table(self.table, values=codec).put(key, value, context=None, **options)

    def contents(self) -> dict[bytes, object]:
        return {
            record.key: sorted(
                (each.value, each.content_type, each.expiry)
                for each in record.found.siblings
                if each.value is not None
            )
            for record in self.client.table(self.table).records()
        }

    def run(self, command: str) -> int:
        return main.run([command, str(self.file), "--table", self.table])


@pytest.fixture
def scene(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Scene:
    monkeypatch.setattr(common_options, "Client", lambda *given, **named: cluster.client())
    # The importer skips the rows that have expired by its own clock.
    monkeypatch.setattr("kvorum.importer.writer.time_ns", lambda: 0)
    return Scene(cluster.client(), tmp_path)


@pytest.mark.parametrize("kind", KINDS)
def test_import_restores_the_exported_contents(scene: Scene, kind: str) -> None:
    scene.create(kind)
    for name, (codec, value) in SAMPLES.items():
        scene.write(name, name, codec, value)
        scene.write("mixed", name, codec, value, ttl_seconds=9000)
    exported = scene.contents()
    assert scene.run("export") == 0
    for key in ("mixed", "text", "json"):
        scene.write(key, "later", kvorum.TEXT, "admin", ttl_seconds=20_000)
    scene.client.table(scene.table).delete_many(["bytes", "pickle", "spaced"])
    assert scene.contents() != exported
    assert scene.run("import") == 0
    assert scene.contents() == exported


@pytest.mark.parametrize(
    ("kind", "suffix"), [*((kind, ".jsonl") for kind in KINDS[:-1]), ("lww", ".csv")]
)
def test_values_from_before_a_default_ttl_stay_permanent(scene: Scene, kind, suffix) -> None:
    scene.create(kind)
    scene.file = scene.file.with_suffix(suffix)
    scene.write("old", "name", BYTES, b"permanent")
    scene.client.set_table(scene.table, ttl_seconds=500)
    scene.write("new", "name", BYTES, b"expiring")
    exported = scene.contents()
    assert scene.run("export") == 0
    scene.client.table(scene.table).touch("old", 100)
    assert scene.run("import") == 0
    assert scene.contents() == exported


def test_rows_of_earlier_releases_are_imported_as_json(scene: Scene) -> None:
    scene.create("set", ttl_seconds=500)
    scene.client.sets(scene.table)["ben"].add("admin")
    scene.file.write_text('{"key":"ann","set":["vip",5,[1,2]]}\n{"key":"ben","set":[]}\n')
    assert scene.run("import") == 0
    assert dict(scene.client.sets(scene.table).items()) == {"ann": {"vip", 5, (1, 2)}}
    assert scene.client.table(scene.table).get("ann").expires_at is not None


@pytest.mark.parametrize(
    ("row", "cause"),
    [
        ({"set": ["edited"], "stored": [{"value": '"vip"'}]}, "'stored'"),
        ({"set": [5], "content_type": "text/plain"}, "base64"),
        ({"map": {"book": 2}}, "has a set"),
    ],
)
def test_row_that_does_not_fit_is_rejected(scene: Scene, row, cause, capsys) -> None:
    scene.create("set")
    scene.client.sets(scene.table)["ann"].add("vip")
    scene.file.write_text(json.dumps({"key": "ann", **row}))
    assert scene.run("import") == 1
    assert cause in capsys.readouterr().err
    assert scene.client.sets(scene.table)["ann"].read() == {"vip"}


@pytest.mark.parametrize("kind", ["set", "map"])
def test_stored_export_has_the_contents_that_were_exported(scene: Scene, kind: str) -> None:
    scene.create(kind)
    for name, (codec, value) in SAMPLES.items():
        if name != "pickle":  # Its bytes depend on the version of Python.
            scene.write(name, name, codec, value)
            scene.write("mixed", name, codec, value)
    exported = scene.contents()
    scene.client.table(scene.table).delete_many(list(exported))
    scene.file = STORED_EXPORTS / f"{kind}.jsonl"
    assert scene.run("import") == 0
    assert scene.contents() == exported
