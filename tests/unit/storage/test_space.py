"""How much room a store has, with each kind of engine."""

import os
import zlib
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.model.keyspace import KEY_PEAK
from kvorum.server.disk import ballast
from kvorum.server.disk.space_reclaimer import SpaceReclaimer
from kvorum.simulator.runtime.disk import Disk
from kvorum.storage.engine import EngineStats
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.flush import drain
from kvorum.storage.space import RETURN_INTERVALS, SpaceMeter
from tests.support.fakes.stores import store_on

MB = 1 << 20


class Volume(DurableMemoryEngine):
    """An engine and a disk whose sizes the test sets, in MiB."""

    def __init__(self):
        super().__init__()
        self.buffer = store_on(Disk(), self, Random(1).randbytes).buffer
        self.restart()

    def restart(self, reserve=0):
        self.meter = SpaceMeter(self.buffer, lambda: self.free, reserve * MB)

    def stats(self):
        return self.sizes

    def level(self, used, free, reusable=0, compaction=0, temporary=0, preallocated=0, data=None):
        self.free = free * MB
        sizes = (used, 0, reusable, compaction, temporary, preallocated)
        self.sizes = EngineStats(0, *(size * MB for size in sizes))
        self.buffer.flush_requested = True
        assert drain(self.buffer)
        self.meter.measure(data and data * MB)
        return self.meter.level.name


@pytest.mark.parametrize(
    ("sizes", "level"),
    [
        ({"used": 8600, "free": 1400}, "AMPLE"),
        ({"used": 9600, "free": 400}, "LOW"),
        ({"used": 9700, "free": 300}, "FULL"),
        ({"used": 9900, "free": 100}, "CRITICAL"),
        ({"used": 1, "free": 20}, "AMPLE"),
        ({"used": 9700, "free": 300, "reusable": 2000}, "AMPLE"),
        ({"used": 9990, "free": 10, "reusable": 2000}, "CRITICAL"),
        ({"used": 4900, "free": 5100, "compaction": 4900}, "FULL"),
        ({"used": 4000, "free": 2500, "compaction": 4000, "temporary": 3500}, "AMPLE"),
    ],
)
def test_level_follows_the_room_for_new_records(sizes, level):
    assert Volume().level(**sizes) == level


def test_configured_reserve_replaces_the_space_for_compactions():
    volume = Volume()
    volume.restart(reserve=100)
    assert volume.level(7000, 3000, compaction=7000) == "AMPLE"


def test_largest_record_leaves_room_to_flush_the_buffered_ones():
    volume = Volume()
    volume.level(9970, 30)
    assert volume.meter.record_bytes_max == pytest.approx(10 * MB, rel=0.1)
    volume.buffer.put(KEY_PEAK, bytes(6 * MB))
    volume.meter.measure(None)
    assert volume.meter.record_bytes_max == pytest.approx(4 * MB, rel=0.3)


def test_largest_record_fits_into_the_log_however_many_pages_the_engine_can_reuse():
    volume = Volume()
    assert volume.level(188, 12, reusable=150) == "AMPLE"
    assert volume.meter.record_bytes_max == pytest.approx(11.25 * MB, rel=0.01)


def test_level_does_not_flap_at_its_threshold():
    volume = Volume()
    levels = [volume.level(10_000 - free, free) for free in (315, 310, 315, 340)]
    assert levels == ["LOW", "FULL", "FULL", "LOW"]


@given(st.integers(0, 1 << 22), st.integers(1, 1 << 12))
def test_store_that_accepts_new_data_can_flush_its_largest_buffer(used, free):
    volume = Volume()
    if volume.level(used, free) in ("AMPLE", "LOW"):
        assert volume.buffer.freeze_bytes < volume.buffer.limit_bytes < volume.free // 2


def test_deletes_that_free_no_whole_page_make_room_even_after_a_restart():
    volume = Volume()
    assert volume.level(9700, 300, data=6000) == "FULL"
    assert volume.buffer.get(KEY_PEAK) == bytes.fromhex("0000405e02000000 0000007701000000")
    volume.restart()
    assert volume.level(9700, 300, data=4000) == "AMPLE"
    # A compaction returns that space, which must not count again when other files take it.
    assert volume.level(6500, 200, data=4000) == "FULL"


def test_free_pages_stop_counting_if_the_engine_grows_into_the_reserve():
    volume = Volume()
    assert volume.level(9700, 300, reusable=2000) == "AMPLE"
    assert volume.level(9800, 200, reusable=2000) == "FULL"
    assert volume.level(9800, 200, reusable=4000) == "AMPLE"


@pytest.mark.parametrize(
    "removal", [{"reusable": 4000, "data": 6000}, {"reusable": 2000, "data": 4000}]
)
def test_free_pages_keep_counting_if_removals_make_the_engine_grow(removal):
    volume = Volume()
    assert volume.level(9700, 300, reusable=2000, data=6000) == "AMPLE"
    assert volume.level(9800, 200, **removal) == "AMPLE"


def test_output_of_a_finished_compaction_does_not_count_as_room():
    volume = Volume()
    assert volume.level(4000, 2000, compaction=4000, temporary=4000) == "AMPLE"
    # The compaction ends, and another program takes some of the space. No flush follows.
    volume.sizes, volume.free = volume.sizes._replace(temporary_bytes=0), 4200 * MB
    for _ in range(RETURN_INTERVALS):
        volume.meter.on_probe_interval()
    volume.meter.measure(None)
    assert volume.meter.level.name == "FULL"


def test_disk_stays_full_while_the_file_system_has_not_counted_the_output_of_a_compaction():
    volume = Volume()
    # The file system updates its free space only after every third step.
    for written in range(0, 4900, 400):
        free = 5100 - written // 1200 * 1200
        assert volume.level(4900, free, compaction=4900, temporary=written) == "FULL"
        assert volume.meter.room == pytest.approx(200 * MB, abs=MB)


def test_space_that_is_freed_during_a_compaction_counts_as_room():
    volume = Volume()
    assert volume.level(4900, 3100, compaction=4900, temporary=2000) == "FULL"
    assert volume.level(4900, 3000 + 1500, compaction=4900, temporary=2100) == "AMPLE"
    assert volume.level(4900, 5100 + 1500, compaction=4900) == "AMPLE"
    assert volume.meter.room == pytest.approx(1700 * MB, abs=MB)


def test_disk_is_not_full_while_the_file_system_removes_the_input_of_a_compaction():
    volume = Volume()
    assert volume.level(4500, 2500, compaction=4500, temporary=3000) == "LOW"
    levels = [volume.level(3000, free, compaction=3000) for free in [2500] * 10 + [7000]]
    assert set(levels) == {"AMPLE"}


@pytest.mark.parametrize("free", [200, 10])
def test_half_empty_disk_is_not_full_if_the_file_system_preallocates_the_other_half(free):
    volume = Volume()
    assert volume.level(4900, 5100) == "AMPLE"
    preallocated = 5000 - free
    assert volume.level(10_000 - free, free, preallocated, preallocated=preallocated) == "AMPLE"
    assert volume.level(10_000 - free, free, 100, preallocated=100) in ("FULL", "CRITICAL")


def test_measurement_is_outdated_after_a_flush_has_emptied_the_buffer():
    volume = Volume()
    volume.level(1, 100)
    volume.buffer.put(b"\x01key", b"value")
    assert not volume.meter.is_outdated
    assert drain(volume.buffer)
    assert volume.meter.is_outdated


def test_shortage_causes_one_compaction_and_another_after_a_small_removal():
    volume, requests = Volume(), []
    volume.level(4900, 5100, compaction=4900)
    reclaimer = SpaceReclaimer(volume.buffer, lambda: requests.append(data))
    for data in [4900] * 4 + [4800] * 4:
        reclaimer.check(data * MB, volume.meter)
        assert drain(volume.buffer)
    assert requests == [4900, 4800]


def test_compaction_that_lacked_space_is_requested_again_at_growing_intervals():
    volume, requests = Volume(), []
    volume.level(4900, 5100, compaction=4900)
    reclaimer = SpaceReclaimer(volume.buffer, lambda: requests.append(second))
    for second in range(2000):
        volume.is_compaction_postponed = 10 <= second < 1000 or 1500 <= second < 1502
        reclaimer.check(4900 * MB, volume.meter)
        assert drain(volume.buffer)
    assert requests == [1, 10, 11, 13, 17, 25, 41, 73, 137, 265, 521, 777, 1500, 1501]


def test_ballast_grows_with_the_store_and_is_released_in_two_halves(tmp_path, monkeypatch):
    volume, file = Volume(), tmp_path / ballast.BALLAST_FILE
    monkeypatch.setattr(ballast, "free_disk_bytes", lambda _: volume.free)
    keeper = ballast.Ballast(tmp_path, volume.meter)

    def size_at(used, free):
        volume.level(used, free)
        keeper.check()
        if keeper._thread is not None:
            keeper._thread.join()
        return file.stat().st_size // MB if file.exists() else 0

    assert size_at(30, 100_000) == 0
    assert [size_at(64, free) for free in (1000, 0, 0, 1000, 0)] == [8, 4, 4, 8, 4]
    ballast.release_for_start(tmp_path)
    assert size_at(64, 4) == 0


def test_ballast_is_incompressible_where_fallocate_only_makes_a_sparse_file(tmp_path, monkeypatch):
    def like_zfs(descriptor, start, size):
        os.ftruncate(descriptor, start + size)

    monkeypatch.setattr(os, "posix_fallocate", like_zfs, raising=False)
    ballast.Ballast(tmp_path, Volume().meter)._resize(MB)
    assert len(zlib.compress((tmp_path / ballast.BALLAST_FILE).read_bytes())) >= MB


def shared_levels(sizes, disk, compacts):
    """Return the meters of stores with these sizes in MiB, which share a disk of that size."""
    volumes = [Volume() for _ in sizes]
    for _ in range(2):  # In the second round, each store knows the usage of the others.
        for volume, used in zip(volumes, sizes, strict=True):
            volume.level(used, disk - sum(sizes), compaction=used * compacts)
        for volume in volumes:
            others = [other.meter.usage for other in volumes if other is not volume]
            volume.meter.neighbors = dict(enumerate(others))
    return [volume.meter for volume in volumes]


@pytest.mark.parametrize("parts", [(1, 1, 1, 1), (2, 1, 1, 0)], ids=["equal", "unequal"])
@pytest.mark.parametrize(
    ("used", "compacts"), [(8000, 0), (9200, 0), (9760, 0), (4000, 1), (4600, 1), (4900, 1)]
)
def test_stores_on_one_disk_fill_it_like_a_single_store(parts, used, compacts):
    (single,) = shared_levels([used], 10_000, compacts)
    meters = shared_levels([used * part // 4 for part in parts], 10_000, compacts)
    assert {meter.level for meter in meters} == {single.level}
    for total in (
        sum(meter.capacity for meter in meters) / single.capacity,
        sum(meter.reserve for meter in meters) / single.reserve,
        meters[0].reserved_on_disk / single.reserved_on_disk,
    ):
        assert total == pytest.approx(1, abs=0.01)
