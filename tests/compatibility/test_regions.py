"""Opens a release's regions and pruned backups with current nodes (see ``regions.py``)."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import kvorum
from kvorum.backup.repository import Backup, backups_in
from kvorum.backup.restoring.restore import Restore
from kvorum.testing import Cluster
from tests.compatibility.make import extract
from tests.compatibility.regions import BACKUP_DAYS, END_MINUTES, PastRegions
from tests.support.waiting import wait_until

SAMPLES = sorted((Path(__file__).parent / "releases").glob("*/regions.tar.xz"))


@pytest.fixture(scope="module", params=SAMPLES, ids=lambda file: file.parent.name)
def sample(request: pytest.FixtureRequest) -> Path:
    return request.param


@pytest.fixture(scope="module")
def nodes(sample: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[PastRegions]:
    """Run current nodes on a release's directories, ten minutes after they were written."""
    folder = tmp_path_factory.mktemp("regions")
    extract(sample, folder)
    running = PastRegions(folder, END_MINUTES + 10)
    running.move()
    running.start()
    try:
        running.wait_until_replicated()
        yield running
    finally:
        running.stop()


@pytest.mark.parametrize("name", ["a", "b"])
def test_each_region_receives_the_writes_that_it_missed(nodes: PastRegions, name: str) -> None:
    daily = [f"{region} day {day}" for region in ("eu", "us") for day in BACKUP_DAYS]
    expected = {key: [b"book"] for key in daily}
    expected |= {"only in eu": [b"lamp"], "only in us": [b"lamp"], "in both": [b"eu", b"us"]}
    with nodes.client_of(name) as client:

        def stored() -> dict[str, list[bytes]]:
            copies = client.local_get_many("default", list(expected), node=name)
            return {key: sorted(copy.values) for key, copy in zip(expected, copies, strict=True)}

        wait_until(lambda: stored() == expected, f"node {name} lacks writes")
        assert client.maps("carts")["alice"].read() == dict.fromkeys(("eu", "us"), BACKUP_DAYS[-1])


def test_atomic_table_keeps_its_last_value_after_the_upgrade(nodes: PastRegions) -> None:
    with nodes.client_of("b") as client:
        added = client.table("stock", values=kvorum.JSON).add("pens", 100)
        assert added.value == 2 * len(BACKUP_DAYS) + 10 + 100


def test_every_backup_of_the_pruned_folder_restores(sample: Path, tmp_path: Path) -> None:
    extract(sample, tmp_path)
    backups = backups_in(tmp_path / "backups")
    assert len(backups) == len(BACKUP_DAYS) - 1
    for count, path in enumerate(backups, 2):
        days = BACKUP_DAYS[:count]
        with Cluster() as cluster, closing(Backup(path)) as backup:
            client = cluster.client()
            for table in ("default", "stock", "carts"):
                assert not Restore(client, backup).run_table(table, f"old-{table}").damaged
            keys = {key.decode() for key in client.table("old-default").keys()}  # noqa: SIM118
            assert keys == {f"{region} day {day}" for region in ("eu", "us") for day in days}
            assert client.table("old-stock", values=kvorum.JSON)["pens"] == 2 * count
            assert client.maps("old-carts")["alice"].read() == dict.fromkeys(("eu", "us"), days[-1])


def test_the_pruned_folder_accepts_a_new_backup(nodes: PastRegions) -> None:
    nodes.run("backup", "backups", "--nodes", nodes.addresses[0])
    assert len(backups_in(nodes.folder / "backups")) == len(BACKUP_DAYS)
    nodes.run("backup", "verify", "backups")
