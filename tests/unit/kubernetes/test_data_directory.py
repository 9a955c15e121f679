"""A volume is set aside only if its member has certainly been removed."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from kvorum.errors import SettingsInvalid
from kvorum.kubernetes.data_directory import DataDirectory
from tests.support.members import some_topology

JOINED = some_topology(4)


@pytest.fixture
def data(tmp_path: Path) -> DataDirectory:
    data = DataDirectory(tmp_path / "node", "d")
    data.assign(JOINED)
    return data


def test_topology_from_before_the_join_does_not_prove_a_removal(data: DataDirectory) -> None:
    assert not data.was_removed_from(JOINED)
    assert not data.was_removed_from(some_topology(3))
    assert data.was_removed_from(replace(some_topology(3), next_member=5))


def test_volume_of_another_cluster_is_refused(data: DataDirectory) -> None:
    with pytest.raises(SettingsInvalid, match=JOINED.cluster_id.hex()):
        data.was_removed_from(replace(JOINED, cluster_id=bytes(8)))


def test_data_that_was_set_aside_survives_a_later_leave(data: DataDirectory) -> None:
    aside = data.set_aside()
    assert data.owner() is None
    data.assign(JOINED)
    data.delete()
    assert list(aside.parent.iterdir()) == [aside]
