"""Opens the data directories of every release with current nodes (see ``make.py``)."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kvorum.base.config import NodeConfig
from kvorum.model.cluster.topology import decode_topology
from kvorum.model.keyspace import SPACE_HINTS, SPACE_RECORDS
from kvorum.protocol.replicas.record_summary import LEAF_HASHES, is_complete, update_summary
from kvorum.server.disk.datadir import open_data
from kvorum.storage.summary import RecordChange
from tests.compatibility.make import SETTINGS, extract, shown
from tests.compatibility.release_order import FIRST_WITH_SUMMARY, is_at_least
from tests.support.old_stores import identity_of
from tests.support.processes.cluster import RunningCluster
from tests.support.processes.ports import free_port_range
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def upgraded(release: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCluster]:
    """Run current nodes on the data directories of a release."""
    folder = tmp_path_factory.mktemp(release.name)
    extract(release / "data.tar.xz", folder)
    file, config = folder / "topology.json", folder / "settings.toml"
    document = json.loads(file.read_text())
    for port, member in enumerate(document["members"], free_port_range(2)):
        member["port"] = port
    file.write_text(json.dumps(document))
    config.write_text(SETTINGS)
    engine = identity_of(folder / "a").engine
    with RunningCluster(
        decode_topology(file.read_bytes()), folder, engine, ["--config", str(config)]
    ) as cluster:
        cluster.start()
        cluster.wait_until_ready(whole=True)
        yield cluster


@pytest.fixture(scope="module")
def expected(release: Path) -> list[dict[str, Any]]:
    records: list[dict[str, Any]] = json.loads((release / "expected.json").read_text())
    return records


def test_killed_store_recovers_its_merkle_leaves_from_the_summary_of_a_release(
    release: Path, tmp_path: Path
) -> None:
    extract(release / "data.tar.xz", tmp_path)
    topology = decode_topology((tmp_path / "topology.json").read_bytes())
    data = tmp_path / "b"
    opened = open_data(topology, topology.members[1], data, identity_of(data).engine, NodeConfig())
    try:
        summary, records, start = opened.store.summary, [], SPACE_RECORDS
        while rows := opened.store.scan(start, SPACE_HINTS, 1000):
            records += [RecordChange(key, None, record) for key, record in rows]
            start = rows[-1][0] + b"\0"
    finally:
        opened.close(0)
    assert records
    assert (summary is not None) == is_at_least(release, FIRST_WITH_SUMMARY)
    if summary is not None:
        assert is_complete(summary)
        assert summary[LEAF_HASHES] == update_summary({}, iter(records))[LEAF_HASHES]


def test_hints_stored_by_a_release_are_delivered_after_the_upgrade(
    upgraded: RunningCluster,
) -> None:
    with upgraded.connect() as client:
        wait_until(lambda: not client.status("a").hints, "a still has hints for b")
        assert client.status("a").counters["hints_handed"]


@pytest.mark.long
def test_records_and_contexts_of_a_release_remain_valid_after_the_upgrade(
    upgraded: RunningCluster, expected: list[dict[str, Any]]
) -> None:
    """A put with an old context replaces exactly the values that the context covers."""
    with upgraded.connect() as client:
        wait_until(lambda: not client.status("a").hints, "a still has hints for b")
        for record in expected:
            location = {"key": record["key"], "sort_key": bytes.fromhex(record["sort_key"])}
            table = client.table(record["table"])
            result = table.get(**location)
            assert shown(result.values) == sorted(record["values"] + record["unseen"]), location
            assert result.known, location
            table.put(**location, value=b"cup", context=bytes.fromhex(record["context"]))
            assert shown(table.get(**location).values) == sorted(["cup", *record["unseen"]]), (
                location
            )
        assert {table.name: table.resolution for table in client.tables()} == {
            "default": "siblings",
            "newest": "lww",
        }
